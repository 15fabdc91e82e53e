"""The calls of confluent-kafka. They block, and must come from one thread, because close() frees what poll() uses."""

import logging
import math
import operator
import time
from typing import Any, NamedTuple

from .._inbox.message import Message
from .offsets import Key, Offsets, Ticket
from .settings import addresses

try:
    import confluent_kafka

    from .group import Group
    from .library import LibraryLog, check_library, follow_ids
    from .membership import Membership
except ModuleNotFoundError as missing:
    advice = "sequential_inbox.kafka needs confluent-kafka: install that, or this package with its extra [kafka]"
    raise ModuleNotFoundError(advice, name=missing.name) from missing

POLL_SECONDS = 0.1  # a poll waits this long for a record, and so delays a stop by at most this
# The errors that end consume(). The second comes with auto.offset.reset=error, and librdkafka then never fetches that
# partition again.
FATAL = confluent_kafka.KafkaError._FATAL, confluent_kafka.KafkaError._AUTO_OFFSET_RESET
ALL_BROKERS_DOWN = confluent_kafka.KafkaError._ALL_BROKERS_DOWN
MARKER_SECONDS = 1  # between two looks for the markers of transactions
ADVICE_SECONDS = 30  # between two warnings that no broker answers; librdkafka reports that after each attempt
NO_BROKER = (
    "%s: no Kafka broker keeps a connection open: check that %s is running and reachable, "
    "and whether it needs TLS (security.protocol), a SASL login or a client certificate"
)

log = logging.getLogger("sequential_inbox")


class Record(NamedTuple):
    message: Message
    key: Key  # of its partition
    ticket: Ticket
    timestamp: int  # in milliseconds since 1970, or 0 if it has none
    header_error: Exception | None  # why the message lacks the record's headers


class Client:
    def __init__(self, consumer: str, settings: dict[str, Any], topics: list[str]) -> None:
        self.consumer, self.settings, self.topics = consumer, settings, topics
        self.offsets = Offsets()
        self.group = Group(consumer, self.offsets, settings)
        self.library_log = LibraryLog(consumer, settings, self.group.note_recreated)
        self.membership = Membership()
        self.kafka: Any = None
        self.advised_at = self.looked_at = -math.inf

    async def subscribe(self) -> None:
        own = self.settings.get("error_cb")
        callback = self.on_error if own is None or callable(own) else own  # confluent-kafka refuses any other value
        ours = self.library_log.settings() | {"error_cb": callback}
        self.kafka = confluent_kafka.Consumer(self.settings | ours)  # with OAuth, it waits for a token
        check_library(self.kafka)
        follow_ids(self.kafka, self.topics)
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
        first = self.kafka.poll(POLL_SECONDS)
        records = self.records([] if first is None else [first])  # it needs its ticket before the next call serves a rebalance
        if first is not None and size > 1:
            records += self.records(self.kafka.consume(size - 1, timeout=0))
        if time.monotonic() >= self.looked_at + MARKER_SECONDS:
            self.looked_at = time.monotonic()
            self.group.pass_markers(self.kafka)
        return records

    def records(self, events: list[Any]) -> list[Record]:
        if outdated := self.group.end_poll(self.kafka):
            events = [it for it in events if it.topic() not in outdated]
        for event, error in ((it, error) for it in events if (error := it.error()) is not None):
            if error.code() in FATAL:
                failure = confluent_kafka.KafkaException(error)
                if event.topic():
                    failure.add_note(f"in the partition {event.topic()}-{event.partition()}")
                raise failure
            log.warning("%s: Kafka has reported an error: %s", self.consumer, error)  # librdkafka recovers by itself
        if records := [it for it in events if it.error() is None]:
            self.library_log.check_ids()
        tickets = self.offsets.read(((it.topic(), it.partition()), it.offset(), it.leader_epoch()) for it in records)
        return [read(it, ticket) for it, ticket in zip(records, tickets, strict=True)]

    async def tend(self) -> None:
        """Does what must go on while the reader is busy."""
        if self.kafka is not None:
            self.group.store(self.kafka)
            self.membership.look(self.kafka)

    async def close(self) -> None:
        kafka, self.kafka = self.kafka, None
        if kafka is not None:
            self.group.store(kafka)
            self.group.is_closing = True
            kafka.close()


def read(record: Any, ticket: Ticket) -> Record:
    """Turns a record into a message, in the same way as the clients for the other languages, so that they can share a group."""
    headers, header_error = {}, None
    try:
        # If a name is not UTF-8, headers() sets an error, but returns a list whose use crashes the process. call() always
        # notices that error, unlike a direct call that the interpreter has optimized.
        headers = dict(operator.call(record.headers) or [])  # of two with one name, the last counts
    except (SystemError, UnicodeDecodeError) as error:
        header_error = error
    key, topic, (_, timestamp) = record.key(), record.topic(), record.timestamp()
    headers["kafka_record"] = f"{topic}-{record.partition()}@{record.offset()}"
    if timestamp >= 0:
        headers["kafka_timestamp"] = str(timestamp)
    else:
        headers.pop("kafka_timestamp", None)
    message = Message(headers.get("id"), key or None, record.value(), type=topic, message_key=key, headers=headers)
    return Record(message, (topic, record.partition()), ticket, max(timestamp, 0), header_error)
