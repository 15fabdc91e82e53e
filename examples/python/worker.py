import os

from psycopg import Connection
from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer, Message


def book(db: Connection, message: Message) -> None:
    db.execute("INSERT INTO ledger (message_id, context) VALUES (%s, %s)", [message.id, message.context])

billing = Consumer(ConnectionPool(os.environ["DATABASE_URL"], open=True), "billing", book)
for event in ["evt-1", "evt-2", "evt-1"]:  # your broker: acknowledge each message when process() returns
    billing.process(Message(event, context="order-4711", payload_text='{"amount": 10}'))
billing.work(concurrency=4)  # retries and waiting messages, until Ctrl-C or SIGTERM
