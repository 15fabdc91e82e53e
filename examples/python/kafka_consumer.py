"""A Kafka consumer that reserves stock for orders, with the tables of the Spring example.

DATABASE=postgres://localhost/shop BROKERS=localhost:9092 TOPIC=orders python kafka_consumer.py [SETTING=VALUE…]
"""

import json
import logging
import os
import sys
from contextlib import closing, suppress
from datetime import timedelta
from threading import Thread

import confluent_kafka
from psycopg import Connection
from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer, Message, Permanent, stop_on_signal

MAX_RECORDS = 500  # enough to give each thread a batch

log = logging.getLogger(__name__)


def reserve(db: Connection, message: Message) -> None:
    if message.payload is None:  # a tombstone
        return
    try:
        sku = json.loads(message.payload)["sku"]
    except (ValueError, LookupError, TypeError) as error:
        raise Permanent("no item") from error
    db.execute("UPDATE stock SET available = available - 1 WHERE sku = %s", [sku])
    db.execute("INSERT INTO reservation (sku, message_id, order_id) VALUES (%s, %s, %s)", [sku, message.id, message.context])


def text(data: bytes) -> str:
    """Writes bytes that are no text in hexadecimal. A lossy conversion would merge different keys."""
    with suppress(UnicodeDecodeError):
        return data.decode()
    return r"\x" + data.hex()


def read(record: confluent_kafka.Message) -> Message:
    """Without the header `id`, a record becomes a dead letter. Without a key, it is deduplicated but not ordered."""
    headers = {name: text(value) for name, value in dict(record.headers() or []).items() if isinstance(value, bytes)}
    headers["kafka_record"] = f"{record.topic()}-{record.partition()}@{record.offset()}"
    key = record.key()
    return Message(headers.get("id"), text(key) if key else None, record.value(), message_key=key, headers=headers)


def deliver(records: list[confluent_kafka.Message]) -> None:
    """Repeats the records until the inbox has them all, so that no later one overtakes them."""
    while not stop.is_set():
        try:
            orders.process_batch([read(it) for it in records])
        except Exception as error:
            log.warning("the batch will be repeated after %s", type(error).__name__)  # its text can quote the payload
            stop.wait(1)
            continue
        for record in records:
            with suppress(confluent_kafka.KafkaException):  # after a rebalance, the new owner gets a duplicate
                kafka.store_offsets(record)
        return


def fetch() -> list[confluent_kafka.Message]:
    """Waits for one record, and adds those that have already arrived. A shutdown waits for them, so their number is limited."""
    first = kafka.poll(1)
    events = [] if first is None else [first, *kafka.consume(MAX_RECORDS - 1, timeout=0)]
    for problem in filter(None, (it.error() for it in events)):
        if problem.code() == confluent_kafka.KafkaError._FATAL:
            raise confluent_kafka.KafkaException(problem)
        log.warning("Kafka: %s", problem)  # the Kafka client recovers by itself
    return [it for it in events if it.error() is None]


# The connections are for 16 contexts at once, 4 workers, and their poll.
pool = ConnectionPool(os.environ["DATABASE"], min_size=21, timeout=5, kwargs={"connect_timeout": 5}, open=True)
orders = Consumer(pool, "orders", reserve, concurrency=16, batch_size=50, timeout=timedelta(seconds=20))
stop = stop_on_signal()
settings = {"bootstrap.servers": os.environ["BROKERS"], "group.id": "orders", "auto.offset.reset": "earliest"}
settings |= {"enable.auto.offset.store": "false"} | dict(it.split("=", 1) for it in sys.argv[1:])
with closing(confluent_kafka.Consumer(settings)) as kafka:
    kafka.subscribe([os.environ["TOPIC"]])
    (workers := Thread(target=orders.work, args=[4, stop], daemon=True)).start()
    while workers.is_alive():
        deliver(fetch())
sys.exit(not stop.is_set())  # work() has failed
