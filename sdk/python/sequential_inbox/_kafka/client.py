"""The calls of confluent-kafka. They block, and must come from one thread, because close() frees what poll() uses."""

import logging
import operator
from typing import Any

from .._message import Message
from .identity import unidentified

try:
    import confluent_kafka
except ModuleNotFoundError as missing:
    advice = "sequential_inbox.kafka needs confluent-kafka: install that, or this package with its extra [kafka]"
    raise ModuleNotFoundError(advice, name=missing.name) from missing

POLL_SECONDS = 0.1  # a stop waits this long for an empty poll
# After the second, which comes with auto.offset.reset=error, librdkafka never fetches that partition again.
FATAL = confluent_kafka.KafkaError._FATAL, confluent_kafka.KafkaError._AUTO_OFFSET_RESET

log = logging.getLogger("sequential_inbox")


class Client:
    def __init__(self, consumer: str, settings: dict[str, Any], topics: list[str]) -> None:
        self.consumer, self.settings, self.topics = consumer, settings, topics
        self.kafka: Any = None
        self.records: list[Any] = []  # of the last poll

    async def subscribe(self) -> None:
        self.kafka = confluent_kafka.Consumer(self.settings)  # with OAuth, it waits for a token
        self.kafka.subscribe(self.topics)

    async def poll(self, size: int) -> list[Message]:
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
        self.records = [it for it in events if it.error() is None]
        return [read(it) for it in self.records]

    async def acknowledge(self) -> None:
        """Stores the offsets of the last poll, which auto-commit or close() then commits."""
        for last in {(it.topic(), it.partition()): it for it in self.records}.values():
            try:
                self.kafka.store_offsets(last)
            except confluent_kafka.KafkaException:
                log.info("%s: a rebalance has taken a partition away, so its new owner gets duplicates", self.consumer)

    async def close(self) -> None:
        if self.kafka is not None:
            self.kafka.close()


def read(record: Any) -> Message:
    """Does what the clients for the other languages do, so that one service can take over from another."""
    payload, key = record.value(), record.key()
    place = {"kafka_record": f"{record.topic()}-{record.partition()}@{record.offset()}"}
    try:
        # If a name is not UTF-8, headers() sets an error, but returns a list whose use crashes the process. call() always
        # notices that error, unlike a direct call that the interpreter has optimized.
        headers = dict(operator.call(record.headers) or []) | place  # of two with one name, the last counts
    except (SystemError, UnicodeDecodeError) as error:
        return unidentified(Message(None, payload=payload, message_key=key, headers=place), error)
    return Message(headers.get("id"), key or None, payload, type=record.topic(), message_key=key, headers=headers)
