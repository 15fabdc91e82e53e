"""Tells `Offsets` of each rebalance, and hands its offsets to librdkafka.

Only the client's thread may call these methods. They can wait for a broker, but never for a handler.
"""

import logging
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, KafkaException, TopicPartition

from .lookup import Lookup
from .offsets import Key, Offset, Offsets
from .settings import starts_at_end

NO_START = (
    "%s: cannot look up where new partitions start, so a restart before their first record can skip records: "
    "%d of them, such as %s-%d (%s)"
)

log = logging.getLogger("sequential_inbox")


class Group:
    def __init__(self, consumer: str, offsets: Offsets, settings: Mapping[str, Any]) -> None:
        self.consumer, self.offsets, self.settings = consumer, offsets, settings
        self.starts_at_end = starts_at_end(settings)
        self.is_closing = False  # close() can still serve an assignment, but its lookups would get no answer
        self.outdated: set[str] = set()  # the topics that were created again, while librdkafka still has the old positions

    def on_assign(self, kafka: Any, partitions: list[Any]) -> None:
        if self.is_closing:
            return
        keys, lookup = [(it.topic, it.partition) for it in partitions], Lookup()
        found = lookup.committed(kafka, [it for it in keys if self.starts_at_end or self.offsets.has_progress_in(it)])
        committed = {key: offset for key, offset in found.items() if offset >= 0}
        starts = self.find_starts(kafka, lookup, [it for it in found if it not in committed]) if self.starts_at_end else {}
        if starts:
            with suppress(KafkaException):  # librdkafka fetches only when this commit is answered; store() repeats it
                kafka.commit(offsets=[TopicPartition(*key, offset) for key, offset in starts.items()], asynchronous=True)
        for key in keys:
            self.offsets.assign(key, committed.get(key), starts.get(key))
        if self.starts_at_end and (unknown := [it for it in keys if it not in committed and it not in starts]):
            log.warning(NO_START, self.consumer, len(unknown), *unknown[0], lookup.last_error or "no leader")

    def find_starts(self, kafka: Any, lookup: Lookup, keys: list[Key]) -> dict[Key, int]:
        """A topic that was created again starts at its beginning, because the group was reading it all along."""
        beginnings = {it: 0 for it in keys if it[0] in self.offsets.recreated}
        return beginnings | lookup.ends(kafka, self.settings, [it for it in keys if it not in beginnings])

    def on_revoke(self, kafka: Any, partitions: list[Any]) -> None:
        self.commit_beginnings(kafka)
        self.store(kafka)  # librdkafka commits before it gives the partitions up
        for it in partitions:
            self.offsets.revoke((it.topic, it.partition))

    def on_lost(self, _: Any, partitions: list[Any]) -> None:
        self.offsets.lose({(it.topic, it.partition) for it in partitions})

    def note_recreated(self, topic: str) -> None:
        log.warning("%s: the topic %s was created again", self.consumer, topic)
        self.offsets.forget(topic)
        self.outdated.add(topic)

    def end_poll(self, kafka: Any) -> set[str]:
        """Rewinds each topic that was created again. Returns those, because the poll's records of them must be dropped."""
        for key in self.commit_beginnings(kafka):
            self.offsets.assign(key, None)
            with suppress(KafkaException):  # the new topic may lack this partition
                kafka.seek(TopicPartition(*key, OFFSET_BEGINNING))
        outdated, self.outdated = self.outdated, set()
        return outdated

    def commit_beginnings(self, kafka: Any) -> list[Key]:
        """Replaces the old topics' offsets, which librdkafka may have stored or committed. Returns those partitions."""
        keys = [it for it in self.offsets.assigned() if it[0] in self.outdated] if self.outdated else []
        for key in keys:
            with suppress(KafkaException):  # the partition is about to be revoked, or is not yet fully assigned
                kafka.store_offsets(offsets=[TopicPartition(*key, 0)])
            with suppress(KafkaException):
                kafka.commit(offsets=[TopicPartition(*key, 0)], asynchronous=True)
        return keys

    def pass_markers(self, kafka: Any) -> None:
        """Lets the offsets pass what librdkafka has read but never returns. Each record that it has returned needs a ticket."""
        for it in kafka.position([TopicPartition(*key) for key in self.offsets.assigned()]):
            self.offsets.note_position((it.topic, it.partition), Offset(it.offset, it.leader_epoch))

    def store(self, kafka: Any) -> None:
        """Auto-commit, a rebalance or close() then commits the offsets."""
        for key, offset in self.offsets.due().items():
            epoch = -1 if offset.leader_epoch is None else offset.leader_epoch
            with suppress(KafkaException):  # the partition is about to be revoked, or is not yet fully assigned
                kafka.store_offsets(offsets=[TopicPartition(*key, offset.value, leader_epoch=epoch)])
                self.offsets.note_stored(key, offset)
