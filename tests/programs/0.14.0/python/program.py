"""Uses what the Python package 0.14.0 added beside the call in ../kafka: test_pool. It never changes, and must run later.

The PG* variables name a new database, in which the extension may be installed in the schema `inbox`.
"""

from contextlib import nullcontext
from unittest.mock import patch

import psycopg
from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer, Message, install


def main() -> None:
    calls: list[object] = []
    with ConnectionPool(open=True) as pool, psycopg.connect() as db:
        install(pool)
        consumer = Consumer(pool, "tested", lambda _, message: calls.append(message.id), test_pool=True)
        for _ in "first test", "second test":  # each rollback also removes the claim
            with db.transaction(force_rollback=True), patch.object(pool, "connection", lambda: nullcontext(db)):
                assert consumer.process_batch([Message("a"), Message("a")]) == ["processed", "not_taken"]
    assert calls == ["a", "a"], calls


main()
