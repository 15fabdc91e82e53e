"""Tells `Offsets` of each rebalance, and hands its offsets to librdkafka.

Only the client's thread may call these methods. They can wait for a broker, but never for a handler.
"""

import logging
from contextlib import suppress
from typing import Any

from confluent_kafka import OFFSET_END, KafkaException, TopicPartition

from .offsets import Key, Offsets

LOOKUP_SECONDS = 5  # a lookup holds up the rebalance
NO_START = "%s: cannot look up where new partitions start, so a restart before their first record can skip records: %s"

log = logging.getLogger("sequential_inbox")


class Group:
    def __init__(self, consumer: str, offsets: Offsets, starts_at_end: bool) -> None:
        self.consumer, self.offsets, self.starts_at_end = consumer, offsets, starts_at_end

    def on_assign(self, kafka: Any, partitions: list[Any]) -> None:
        keys = [(it.topic, it.partition) for it in partitions]
        committed: dict[Key, int] = {}
        starts: dict[Key, int] = {}
        try:
            committed = look_up(kafka.committed, [it for it in keys if self.starts_at_end or self.offsets.has_progress_in(it)])
            if self.starts_at_end:
                starts = look_up(kafka.offsets_for_times, [it for it, offset in committed.items() if offset < 0])
            if starts:
                # librdkafka fetches only when this commit is answered. If it fails, store() repeats it.
                kafka.commit(offsets=[TopicPartition(*key, offset) for key, offset in starts.items()], asynchronous=True)
        except KafkaException as error:
            if self.starts_at_end:
                log.warning(NO_START, self.consumer, error)
        for key in keys:
            self.offsets.assign(key, offset if (offset := committed.get(key, -1)) >= 0 else None, starts.get(key))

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


def look_up(call: Any, keys: list[Key]) -> dict[Key, int]:
    """Asks for all partitions at once. offsets_for_times() takes OFFSET_END as the time, and committed() ignores it."""
    found = call([TopicPartition(*it, OFFSET_END) for it in keys], LOOKUP_SECONDS) if keys else []
    if error := next((it.error for it in found if it.error), None):
        raise KafkaException(error)
    return {(it.topic, it.partition): it.offset for it in found}
