import os
from threading import Thread

from psycopg import Connection
from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer, Message, stop_on_signal


def book(db: Connection, message: Message) -> None:
    db.execute("INSERT INTO ledger (message_id, context) VALUES (%s, %s)", [message.id, message.context])

pool = ConnectionPool(os.environ["DATABASE_URL"], min_size=6, open=True)  # 4 workers, their polls, and the loop below
billing = Consumer(pool, "billing", book)
workers = Thread(target=billing.work, args=(4, stop_on_signal()))  # retries and waiting messages, until Ctrl-C or SIGTERM
workers.start()
for event in ["evt-1", "evt-2", "evt-1"]:  # your broker: acknowledge each message when process() returns
    print(event, billing.process(Message(event, context="order-4711", payload_text='{"amount": 10}')))
workers.join()
