"""The Python package 0.16.0 added no public item. This program never changes, and must run with later versions.

With `concurrency`, the messages of each context still run in their order, and a duplicate does not run.
The PG* variables name a new database, in which the extension may be installed in the schema `inbox`.
"""

from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer, Message, install


def main() -> None:
    handled: list[object] = []
    with ConnectionPool(min_size=3, max_size=3, open=True) as pool:
        install(pool)
        with pool.connection() as db:
            db.execute("SELECT inbox.inbox_declare_sequence('orders', ordering => 'arrival')")
        orders = Consumer(pool, "orders", lambda _, message: handled.append(message.id), concurrency=2)
        outcomes = orders.process_batch([Message(it, "order-1") for it in ("a", "b", "a")])
    assert outcomes == ["processed", "processed", "not_taken"], outcomes
    assert handled == ["a", "b"], handled


main()
