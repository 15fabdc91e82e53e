"""The same as service.rs."""

import json
import os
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
    return replace(message, id=event["id"], context=event["order"])


def reserve(db: Connection, message: Message) -> None:
    db.execute("INSERT INTO reservation (sku, message_id, order_id) VALUES (1, %s, %s)", [message.id, message.context])


config = {"bootstrap.servers": os.environ["BROKERS"], "group.id": os.environ["GROUP"], **json.loads(os.environ["KAFKA_OPTIONS"])}
with ConnectionPool(os.environ["DATABASE_URL"], max_size=9, open=True) as pool:
    orders = Consumer(pool, "orders", reserve, concurrency=4, shutdown_timeout=timedelta(seconds=1))
    consume(orders, config, os.environ["TOPIC"].split(","), identify=identify)
