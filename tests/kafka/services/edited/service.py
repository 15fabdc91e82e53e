"""The same as service.rs."""

import json
import logging
import os
import threading
import time
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

from psycopg import Connection
from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer, Message
from sequential_inbox.kafka import consume


def identify(message: Message) -> Message:
    event = json.loads(message.payload)
    if "schema" in event:
        Path(event["schema"]).read_bytes()
    return replace(message, id=event[os.environ.get("ID_FIELD", "id")], context=event["order"])


def reserve(db: Connection, message: Message) -> None:
    values = [json.loads(message.payload)["sku"], message.id, message.context]
    db.execute("INSERT INTO reservation (sku, message_id, order_id) VALUES (%s, %s, %s)", values)


def print_liveness() -> None:
    was_alive = False
    while True:
        if orders.is_alive() != was_alive:
            was_alive = not was_alive
            os.write(1, b"probe: up\n" if was_alive else b"probe: down\n")  # a daemon must not hold the lock of sys.stdout
        time.sleep(0.1)


logging.basicConfig(format="%(message)s")
logging.getLogger("sequential_inbox").setLevel(logging.INFO)
config = {"group.id": os.environ["GROUP"], **json.loads(os.environ["KAFKA_OPTIONS"])}
if "metadata.broker.list" not in config:
    config["bootstrap.servers"] = os.environ["BROKERS"]
lease = timedelta(seconds=int(os.environ.get("LEASE_SECONDS", "30")))
batch_size = int(os.environ.get("BATCH_SIZE", "1"))
with ConnectionPool(os.environ["DATABASE_URL"], max_size=9, open=True) as pool:
    orders = Consumer(
        pool, "orders", reserve, concurrency=4, batch_size=batch_size, lease=lease, shutdown_timeout=timedelta(seconds=1)
    )
    threading.Thread(target=print_liveness, daemon=True).start()
    consume(orders, config, os.environ["TOPIC"].split(","), identify=identify)
