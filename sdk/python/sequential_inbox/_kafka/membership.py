"""Knows whether the loop is in its group, for the readiness probe.

The callbacks of a rebalance cannot tell. With group.protocol=consumer, librdkafka calls none for a member without
partitions, and none when the broker is gone. They also wait while the reader is busy. This class asks the library's local
state instead, which sends no request.
"""

import math
import time
from contextlib import suppress
from typing import Any

from confluent_kafka import KafkaException

from .library import generation

LOOK_SECONDS = 0.5
ANSWER_SECONDS = 0.05  # a look holds up the client's thread for this long while there is no coordinator
# A coordinator that moves or restarts is back within this time, and the member then goes on in its group.
GRACE_SECONDS = 30


class Membership:
    def __init__(self) -> None:
        self.has_joined = False
        self.looked_at = self.connected_at = -math.inf

    def is_member(self) -> bool:
        """Any thread can call it."""
        return self.has_joined and time.monotonic() < self.connected_at + GRACE_SECONDS

    def look(self, kafka: Any) -> None:
        if time.monotonic() < self.looked_at + LOOK_SECONDS:
            return
        # librdkafka drops the member's id when its session or max.poll.interval.ms runs out.
        self.has_joined = bool(kafka.memberid()) and generation(kafka) > 0
        if self.has_joined:
            with suppress(KafkaException):
                kafka.committed([], ANSWER_SECONDS)  # without partitions, it only waits for a connection to the coordinator
                self.connected_at = time.monotonic()
        self.looked_at = time.monotonic()
