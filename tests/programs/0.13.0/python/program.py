"""Uses what the Python package 0.13.0 added: hints, and bulk() on methods. It never changes, and must type-check and run later.

The PG* variables name a new database, in which the extension may be installed in the schema `inbox`.
"""

import logging

from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer, Message, Outcome, Permanent, Postpone, bulk, install

DELIVERED = [Message(it) for it in ("a", "b", "bad", "c", "d", "early", "e", "f")]
OUTCOMES: list[Outcome] = ["processed"] * 8
OUTCOMES[2], OUTCOMES[5] = "dead_letter", "postponed"


class Service:
    def __init__(self) -> None:
        self.lists: list[str] = []

    @bulk
    def handle(self, db: object, messages: list[Message]) -> None:
        self.lists.append(" ".join(str(it.id) for it in messages))
        for it in messages:
            if it.id == "bad":
                raise Permanent("unknown product", about=it)
            if it.id == "early":
                raise Postpone(60, about=it)


def main() -> None:
    logging.getLogger("sequential_inbox").setLevel(logging.ERROR)
    service = Service()
    with ConnectionPool(open=True) as pool:
        install(pool)
        assert Consumer(pool, "hints", service.handle).process_batch(DELIVERED) == OUTCOMES
    assert service.lists[1:] == ["a b", "bad", "c d early e f", "c d", "early", "e f"], service.lists

    service.handle(None, DELIVERED[:2])
    assert service.lists[-1] == "a b"


main()
