"""Stops the Kafka loop from reading while it holds too many records, and notices if it then stands still (K1)."""

import logging
import math
import time
from collections.abc import Callable
from typing import Any

from .._processing.policy import Policy
from .._scheduler.schedule import Schedule
from .._styles.style import Style
from .._workers.workers import TICK_SECONDS
from .identify import place
from .offsets import Offsets

# The loop's last poll can exceed these.
MOST_UNFINISHED = 5000
MOST_BYTES = 64 * 2**20
MOST_UNACKNOWLEDGED = 100_000  # after a crash, Kafka delivers them all again

KEEP_ALIVE_SECONDS = 1
AT_BOUND = "%s: reading has stopped at the bound of %s, and no message has finished for a lease: the oldest record is %s"

log = logging.getLogger("sequential_inbox")


class Bounds:
    """The dispatcher's tasks call note_finished() without a lock, because a late update only delays a warning."""

    def __init__(self, policy: Policy[Any], style: Style, schedule: Schedule, offsets: Offsets) -> None:
        self.policy, self.style, self.schedule, self.queue, self.offsets = policy, style, schedule, schedule.queue, offsets
        self.may_have_room = self.style.event()  # wakes wait_for_room()
        self.progress_at = -math.inf
        self.stalled_since: float | None = None  # since when the loop is at a bound without progress
        self.is_reported = False

    def reached(self) -> str | None:
        """Names the bound that the loop has reached, if any."""
        if self.queue.unfinished >= MOST_UNFINISHED:
            return "5,000 unfinished records"
        if self.queue.bytes >= MOST_BYTES:
            return "64 MiB of unfinished records"
        if self.offsets.unacknowledged >= MOST_UNACKNOWLEDGED:
            return "100,000 records that are finished but not acknowledged"
        return None

    def note_finished(self, is_newest: bool) -> None:
        """The newest message is no progress. Otherwise each record that is read at a bound would earn the next, for ever."""
        if not is_newest:
            self.progress_at, self.stalled_since = time.monotonic(), None
        if not self.may_have_room.is_set() and not self.reached():
            self.may_have_room.set()

    async def wait_for_room(self, is_stopping: Callable[[], bool]) -> bool:
        """Waits until the loop may read on, or is stopping. Returns false if it may read only one record.

        While messages finish, the loop reads one record a second at a bound. Kafka removes a member that reads none.
        """
        start = time.monotonic()
        while self.reached() and not is_stopping():
            if self.progress_at >= start and time.monotonic() >= start + KEEP_ALIVE_SECONDS:
                return False
            await self.style.wait(self.may_have_room, TICK_SECONDS)
            self.may_have_room.clear()
        return True

    def warn_if_stalled(self) -> None:
        """Warns once when the loop has been at a bound without progress for the lease."""
        policy, now = self.policy, time.monotonic()
        if not (bound := self.reached()):
            self.stalled_since = None
        elif (since := self.stalled_since) is None:
            self.stalled_since, self.is_reported = now, False
        elif now >= since + policy.lease.total_seconds() and not self.is_reported:
            self.is_reported = True
            if oldest := self.schedule.oldest():
                log.warning(AT_BOUND, policy.name, bound, place(oldest))
