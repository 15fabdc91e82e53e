"""The calls of confluent-kafka. They block, and must come from one thread, because close() frees what poll() uses."""

import logging
import math
import operator
import time
from typing import Any, NamedTuple

from .._message import Message
from .identity import unidentified
from .settings import addresses

try:
    import confluent_kafka
except ModuleNotFoundError as missing:
    advice = "sequential_inbox.kafka needs confluent-kafka: install that, or this package with its extra [kafka]"
    raise ModuleNotFoundError(advice, name=missing.name) from missing

POLL_SECONDS = 0.1  # a poll waits this long for a record, and so delays a stop by at most this
# The errors that end consume(). The second comes with auto.offset.reset=error, and librdkafka then never fetches that
# partition again.
FATAL = confluent_kafka.KafkaError._FATAL, confluent_kafka.KafkaError._AUTO_OFFSET_RESET
ALL_BROKERS_DOWN = confluent_kafka.KafkaError._ALL_BROKERS_DOWN
ADVICE_SECONDS = 30  # between two warnings that no broker answers; librdkafka reports that after each attempt
NO_BROKER = (
    "%s: no Kafka broker keeps a connection open: check that %s is running and reachable, "
    "and whether it needs TLS (security.protocol), a SASL login or a client certificate"
)

log = logging.getLogger("sequential_inbox")


class Offset(NamedTuple):
    """Where a partition goes on after a record."""

    topic: str
    partition: int
    next_offset: int
    leader_epoch: int | None  # lets the partition's next owner notice a truncated log


class Record(NamedTuple):
    message: Message
    offset: Offset


class Client:
    def __init__(self, consumer: str, settings: dict[str, Any], topics: list[str]) -> None:
        self.consumer, self.settings, self.topics = consumer, settings, topics
        self.kafka: Any = None
        self.advised_at = -math.inf

    async def subscribe(self) -> None:
        own = self.settings.get("error_cb")
        callback = self.on_error if own is None or callable(own) else own  # confluent-kafka refuses any other value
        self.kafka = confluent_kafka.Consumer(self.settings | {"error_cb": callback})  # with OAuth, it waits for a token
        self.kafka.subscribe(self.topics)

    def on_error(self, error: Any) -> None:
        """A broker that misses TLS or a login just closes the connection, so librdkafka's own log cannot name the cause."""
        if error.code() == ALL_BROKERS_DOWN and time.monotonic() > self.advised_at + ADVICE_SECONDS:
            self.advised_at = time.monotonic()
            log.warning(NO_BROKER, self.consumer, addresses(self.settings))
        if own := self.settings.get("error_cb"):
            own(error)

    async def poll(self, size: int) -> list[Record]:
        """Waits for one record, and adds those that have already arrived."""
        first = self.kafka.poll(POLL_SECONDS)
        events = [] if first is None else [first, *self.kafka.consume(size - 1, timeout=0)]
        for event, error in ((it, error) for it in events if (error := it.error()) is not None):
            if error.code() in FATAL:
                failure = confluent_kafka.KafkaException(error)
                if event.topic():
                    failure.add_note(f"in the partition {event.topic()}-{event.partition()}")
                raise failure
            log.warning("%s: Kafka has reported an error: %s", self.consumer, error)  # librdkafka recovers by itself
        return [Record(read(it), offset_after(it)) for it in events if it.error() is None]

    async def store(self, offsets: list[Offset]) -> None:
        """Auto-commit or close() then commits them. That is right even after a rebalance: all before them is finished."""
        for topic, partition, offset, epoch in offsets:
            position = confluent_kafka.TopicPartition(topic, partition, offset, leader_epoch=-1 if epoch is None else epoch)
            try:
                self.kafka.store_offsets(offsets=[position])
            except confluent_kafka.KafkaException:
                log.info("%s: a rebalance has taken a partition away, so its new owner gets duplicates", self.consumer)

    async def close(self) -> None:
        if self.kafka is not None:
            self.kafka.close()


def offset_after(record: Any) -> Offset:
    return Offset(record.topic(), record.partition(), record.offset() + 1, record.leader_epoch())


def last_offsets(records: list[Record]) -> list[Offset]:
    """Returns one for each partition. That is all that must be kept of a poll until it is acknowledged."""
    return list({it.offset[:2]: it.offset for it in records}.values())


def read(record: Any) -> Message:
    """Turns a record into a message, in the same way as the clients for the other languages, so that they can share a group."""
    payload, key = record.value(), record.key()
    place = {"kafka_record": f"{record.topic()}-{record.partition()}@{record.offset()}"}
    try:
        # If a name is not UTF-8, headers() sets an error, but returns a list whose use crashes the process. call() always
        # notices that error, unlike a direct call that the interpreter has optimized.
        headers = dict(operator.call(record.headers) or []) | place  # of two with one name, the last counts
    except (SystemError, UnicodeDecodeError) as error:
        return unidentified(Message(None, payload=payload, message_key=key, headers=place), error)
    return Message(headers.get("id"), key or None, payload, type=record.topic(), message_key=key, headers=headers)
