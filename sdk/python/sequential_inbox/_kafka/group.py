"""Tells `Offsets` of each rebalance, and hands its offsets to librdkafka.

Only the client's thread may call these methods. They can wait for a broker, but never for a handler.
"""

import logging
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from confluent_kafka import OFFSET_END, KafkaException, TopicPartition

from .offsets import Key, Offsets
from .settings import fetch_wait_seconds, starts_at_end

LOOKUP_SECONDS = 5  # a lookup holds up the rebalance
RETRY_SECONDS = 0.25  # a new partition's leader needs a moment before it answers
NO_START = (
    "%s: cannot look up where new partitions start, so a restart before their first record can skip records: "
    "%d of them, such as %s-%d (%s)"
)

log = logging.getLogger("sequential_inbox")


class Group:
    def __init__(self, consumer: str, offsets: Offsets, settings: Mapping[str, Any]) -> None:
        self.consumer, self.offsets, self.starts_at_end = consumer, offsets, starts_at_end(settings)
        self.lookup_seconds = LOOKUP_SECONDS + fetch_wait_seconds(settings)  # a request can queue behind a fetch
        self.is_closing = False  # close() can still serve an assignment, but its lookups would get no answer
        self.last_error: object = None  # of the lookups for the last assignment

    def on_assign(self, kafka: Any, partitions: list[Any]) -> None:
        if self.is_closing:
            return
        keys, self.last_error = [(it.topic, it.partition) for it in partitions], None
        found = self.look_up(kafka.committed, [it for it in keys if self.starts_at_end or self.offsets.has_progress_in(it)])
        committed = {key: offset for key, offset in found.items() if offset >= 0}
        starts = self.commit_starts(kafka, [it for it in found if it not in committed]) if self.starts_at_end else {}
        for key in keys:
            self.offsets.assign(key, committed.get(key), starts.get(key))
        if self.starts_at_end and (unknown := [it for it in keys if it not in committed and it not in starts]):
            log.warning(NO_START, self.consumer, len(unknown), *unknown[0], self.last_error or "no leader")

    def commit_starts(self, kafka: Any, keys: list[Key]) -> dict[Key, int]:
        """Commits the end of each partition that it can look up in time, and returns those ends."""
        end = time.monotonic() + LOOKUP_SECONDS
        starts = self.ends_of(kafka, keys)
        while (rest := [it for it in keys if it not in starts]) and time.monotonic() < end:
            time.sleep(RETRY_SECONDS)
            starts |= self.ends_of(kafka, rest)
        if starts:
            with suppress(KafkaException):  # librdkafka fetches only when this commit is answered; store() repeats it
                kafka.commit(offsets=[TopicPartition(*key, offset) for key, offset in starts.items()], asynchronous=True)
        return starts

    def ends_of(self, kafka: Any, keys: list[Key]) -> dict[Key, int]:
        """Asks for fresh metadata first. A lookup fails as a whole if one partition is new to the client, or has no leader."""
        with_leader: set[Key] = set()
        try:
            for topic in {topic for topic, _ in keys}:
                partitions = kafka.list_topics(topic, self.lookup_seconds).topics[topic].partitions
                with_leader |= {(topic, it.id) for it in partitions.values() if it.leader >= 0}
        except KafkaException as error:
            self.last_error = error
        return self.look_up(kafka.offsets_for_times, [it for it in keys if it in with_leader])

    def look_up(self, call: Any, keys: list[Key]) -> dict[Key, int]:
        """Returns the offsets that it gets. offsets_for_times() takes OFFSET_END as the time, and committed() ignores it."""
        try:
            found = call([TopicPartition(*it, OFFSET_END) for it in keys], self.lookup_seconds) if keys else []
        except KafkaException as error:
            found, self.last_error = [], error
        self.last_error = next((it.error for it in found if it.error), self.last_error)
        return {(it.topic, it.partition): it.offset for it in found if not it.error}

    def on_revoke(self, kafka: Any, partitions: list[Any]) -> None:
        self.store(kafka)  # librdkafka commits before it gives the partitions up
        for it in partitions:
            self.offsets.revoke((it.topic, it.partition))

    def on_lost(self, *_: Any) -> None:
        self.offsets.lose_all()

    def store(self, kafka: Any) -> None:
        """Auto-commit, a rebalance or close() then commits the offsets."""
        for key, offset in self.offsets.due().items():
            epoch = -1 if offset.leader_epoch is None else offset.leader_epoch
            with suppress(KafkaException):  # the partition is about to be revoked, or is not yet fully assigned
                kafka.store_offsets(offsets=[TopicPartition(*key, offset.value, leader_epoch=epoch)])
                self.offsets.note_stored(key, offset)
