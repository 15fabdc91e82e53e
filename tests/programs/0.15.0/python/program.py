"""The Python package 0.15.0 added no public item. This program never changes, and must run with later versions.

A handler calls another consumer directly, although its own call holds the pool's only permit.
The PG* variables name a new database, in which the extension may be installed in the schema `inbox`.
"""

from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer, Message, install


def main() -> None:
    outcomes: list[str] = []
    with ConnectionPool(min_size=2, max_size=2, open=True) as pool:
        install(pool)
        inner = Consumer(pool, "inner", lambda _, message: None)
        outer = Consumer(pool, "outer", lambda _, it: outcomes.append(inner.process(Message(it.id))), concurrency=2)
        assert outer.process_batch([Message("a"), Message("b")]) == ["processed", "processed"]
    assert outcomes == ["processed", "processed"], outcomes


main()
