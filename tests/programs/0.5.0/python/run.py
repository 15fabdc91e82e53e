"""Gives the consumer of 0.5.0 the messages of the Rust example, and polls until it is stopped."""

import os
import time

from psycopg import Connection
from psycopg_consumer import Message, drain, process
from psycopg_pool import ConnectionPool


def handle(db: Connection, message: Message) -> None:
    sql = "INSERT INTO ledger (message_id, context, payload) VALUES (%s, %s, %s)"
    db.execute(sql, [message.id, message.context, message.payload])


with ConnectionPool(os.environ["DATABASE_URL"], min_size=1) as pool:
    for message_id in ["evt-1", "evt-2", "evt-1"]:
        process(pool, Message("billing", message_id, "order-4711", b"{}", "order.paid"), handle)
        print("acknowledge", message_id, flush=True)
    while True:
        drain(pool, "billing", handle)
        time.sleep(0.1)
