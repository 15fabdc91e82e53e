"""Stops the Kafka loop from reading while it holds too many records, and notices if it then stands still (K1)."""

import math
from typing import Any

from .offsets import Offsets
from .queue import Entry, Queue

# The loop's last poll can exceed these.
MOST_UNFINISHED = 5000
MOST_BYTES = 64 * 2**20
MOST_UNACKNOWLEDGED = 100_000  # after a crash, Kafka delivers them all again

KEEP_ALIVE_SECONDS = 1


class Bounds:
    """Times are those of time.monotonic(), which the caller reads."""

    def __init__(self, queue: Queue[Any], offsets: Offsets) -> None:
        self.queue, self.offsets = queue, offsets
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

    def note_finished(self, entry: Entry[Any], now: float) -> None:
        """The newest message is no progress. Otherwise each record of may_read_one() would earn the next, for ever."""
        if entry.number < self.queue.added - 1:
            self.progress_at, self.stalled_since = now, None

    def may_read_one(self, read_at: float, now: float) -> bool:
        """While messages finish, the loop reads one record a second at a bound. Kafka removes a member that reads none."""
        return self.progress_at >= read_at and now >= read_at + KEEP_ALIVE_SECONDS

    def newly_stalled(self, now: float, lease: float) -> str | None:
        """Names the bound, once, when the loop has been at it without progress for the lease."""
        if not (bound := self.reached()):
            self.stalled_since = None
        elif self.stalled_since is None:
            self.stalled_since, self.is_reported = now, False
        elif now >= self.stalled_since + lease and not self.is_reported:
            self.is_reported = True
            return bound
        return None
