"""Limits how many lists of a bulk handler run at once, after two of them have conflicted (K1).

A handler that locks its rows in no fixed order, or that runs at REPEATABLE READ, conflicts with itself whenever two lists
have a row in common. For a while, the loop then runs only as many lists at once as process_batch() would for one poll.
"""

import math

from .._concurrency import BULK_MESSAGES_PER_TASK

CAUTION_SECONDS = 600
SLOW_LIST_SECONDS = 5


class Caution:
    """Times are those of time.monotonic(), which the caller reads."""

    def __init__(self) -> None:
        self.began_at = -math.inf
        self.last_list_seconds = 0.0  # how long the last successful list has taken

    def has_begun(self) -> bool:
        return self.began_at > -math.inf

    def covers(self, time: float) -> bool:
        return self.began_at <= time < self.began_at + CAUTION_SECONDS

    def begin(self, now: float) -> None:
        if not self.covers(now):
            self.began_at = now

    def next_list_at(self, starts: list[float], messages: int) -> float:
        """Returns when another list may start beside those that have started at these times, with so many messages in all.

        A list no longer counts once it is unusually slow. It may wait for a lock, and must not hold back all other keys.
        """
        most = max(messages // BULK_MESSAGES_PER_TASK, 1)
        if len(starts) < most:
            return -math.inf
        return sorted(starts)[-most] + max(SLOW_LIST_SECONDS, 2 * self.last_list_seconds)
