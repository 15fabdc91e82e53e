"""The calls of confluent-kafka. They block, and must come from one thread, because close() frees what poll() uses."""

import logging
import math
import operator
import time
from typing import Any, NamedTuple

from .._message import Message
from .identity import unidentified
from .offsets import Offsets, Ticket
from .settings import addresses

try:
    import confluent_kafka

    from .group import Group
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


class Record(NamedTuple):
    message: Message
    ticket: Ticket


class Client:
    def __init__(self, consumer: str, settings: dict[str, Any], topics: list[str]) -> None:
        self.consumer, self.settings, self.topics = consumer, settings, topics
        self.offsets = Offsets()
        self.group = Group(consumer, self.offsets, settings)
        self.kafka: Any = None
        self.advised_at = -math.inf

    async def subscribe(self) -> None:
        own = self.settings.get("error_cb")
        callback = self.on_error if own is None or callable(own) else own  # confluent-kafka refuses any other value
        self.kafka = confluent_kafka.Consumer(self.settings | {"error_cb": callback})  # with OAuth, it waits for a token
        group = self.group
        self.kafka.subscribe(self.topics, on_assign=group.on_assign, on_revoke=group.on_revoke, on_lost=group.on_lost)

    def on_error(self, error: Any) -> None:
        """A broker that misses TLS or a login just closes the connection, so librdkafka's own log cannot name the cause."""
        if error.code() == ALL_BROKERS_DOWN and time.monotonic() > self.advised_at + ADVICE_SECONDS:
            self.advised_at = time.monotonic()
            log.warning(NO_BROKER, self.consumer, addresses(self.settings))
        if own := self.settings.get("error_cb"):
            own(error)

    async def poll(self, size: int) -> list[Record]:
        """Waits for one record, and adds those that have already arrived."""
        if (first := self.kafka.poll(POLL_SECONDS)) is None:
            return []
        records = self.records([first])  # it gets its ticket now, because the next call can serve a rebalance
        return records + self.records(self.kafka.consume(size - 1, timeout=0)) if size > 1 else records

    def records(self, events: list[Any]) -> list[Record]:
        for event, error in ((it, error) for it in events if (error := it.error()) is not None):
            if error.code() in FATAL:
                failure = confluent_kafka.KafkaException(error)
                if event.topic():
                    failure.add_note(f"in the partition {event.topic()}-{event.partition()}")
                raise failure
            log.warning("%s: Kafka has reported an error: %s", self.consumer, error)  # librdkafka recovers by itself
        records = [it for it in events if it.error() is None]
        tickets = self.offsets.read(((it.topic(), it.partition()), it.offset(), it.leader_epoch()) for it in records)
        return [Record(read(it), ticket) for it, ticket in zip(records, tickets, strict=True)]

    async def store(self) -> None:
        if self.kafka is not None:
            self.group.store(self.kafka)

    async def close(self) -> None:
        await self.store()
        kafka, self.kafka = self.kafka, None
        if kafka is not None:
            self.group.is_closing = True
            kafka.close()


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
