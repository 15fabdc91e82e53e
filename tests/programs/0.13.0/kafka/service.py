import json
import logging
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import timedelta

import confluent_kafka
from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer, Message, stop_on_signal

from handler import reserve


def read(record: confluent_kafka.Message) -> Message:
    headers = dict(record.headers() or [])  # of two with one name, the last counts; without an id, a dead letter
    headers["kafka_record"] = f"{record.topic()}-{record.partition()}@{record.offset()}"
    return Message(headers.get("id"), record.key() or None, record.value(), message_key=record.key(), headers=headers)


def deliver(records: list[confluent_kafka.Message]) -> None:
    while not stop.is_set():
        try:
            orders.process_batch([read(it) for it in records])
        except Exception as error:
            log.warning("the records will be repeated after %s", type(error).__name__)
            stop.wait(1)
        else:
            for record in records:
                with suppress(confluent_kafka.KafkaException):  # after a rebalance, the new owner gets a duplicate
                    kafka.store_offsets(record)
            return


def receive() -> None:
    kafka.subscribe([os.environ["TOPIC"]])
    while not stop.is_set():
        if (first := kafka.poll(1)) is None:
            continue
        records = [first, *kafka.consume(99, timeout=0)]  # adds those that have already arrived
        for error in filter(None, (it.error() for it in records)):
            if error.code() == confluent_kafka.KafkaError._FATAL:
                raise confluent_kafka.KafkaException(error)
            log.warning("Kafka: %s", error)  # librdkafka recovers by itself
        deliver([it for it in records if it.error() is None])


logging.basicConfig(level=logging.INFO)
log = logging.getLogger(__name__)
stop = stop_on_signal()
url = os.environ["DATABASE_URL"]
pool = ConnectionPool(url, max_size=21, min_size=1, max_idle=10, timeout=5, kwargs={"connect_timeout": 5}, open=True)
limit = timedelta(seconds=20)
orders = Consumer(pool, "orders", reserve, concurrency=16, timeout=limit, shutdown_timeout=limit)
kafka = confluent_kafka.Consumer({
    **json.loads(os.environ.get("KAFKA_OPTIONS", "{}")),
    "bootstrap.servers": os.environ["BROKERS"],
    "group.id": os.environ["GROUP"],
    "auto.offset.reset": "earliest",
    "enable.auto.offset.store": False,  # commit only the offsets that deliver() stores
})
with pool, closing(kafka), ThreadPoolExecutor() as threads:
    tasks = [threads.submit(orders.work, 16, stop), threads.submit(receive)]
    for task in tasks:
        task.add_done_callback(lambda _: stop.set())  # when one of the two ends, it stops the other
    for task in tasks:
        task.result()
