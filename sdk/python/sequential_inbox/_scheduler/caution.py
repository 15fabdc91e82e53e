"""Limits how many lists of a bulk handler run at once, after two of them have conflicted (K1).

A handler that locks its rows in no fixed order, or that runs at REPEATABLE READ, conflicts with itself whenever two lists
have a row in common. For a while, the loop then runs only as many lists at once as process_batch() would for one poll.
"""

import math
from collections.abc import Iterable
from dataclasses import dataclass

from .._processing.bulk import BULK_MESSAGES_PER_TASK

CAUTION_SECONDS = 600
SLOW_LIST_SECONDS = 5


@dataclass
class Running:
    """A list, until all its parts have run."""

    active_at: float  # when it has started, or after a conflict, when its last transaction has ended
    has_conflicted: bool = False  # and now runs in parts
    useful_seconds: float = 0  # the time of its successful transactions


class Caution:
    """Times are those of time.monotonic(), which the caller reads."""

    def __init__(self) -> None:
        self.began_at = -math.inf
        self.last_list_seconds = 0.0  # the `useful_seconds` of the last list

    def has_begun(self) -> bool:
        return self.began_at > -math.inf

    def covers(self, time: float) -> bool:
        return self.began_at <= time < self.began_at + CAUTION_SECONDS

    def begin(self, now: float) -> None:
        if not self.covers(now):
            self.began_at = now

    def note_transaction(self, running: Running, seconds: float, is_useful: bool, now: float) -> None:
        """Only the parts of a conflict count as activity. Those of a timeout can each wait for the same lock."""
        if running.has_conflicted:
            running.active_at = now
        if is_useful:
            running.useful_seconds += seconds
            self.last_list_seconds = running.useful_seconds

    def must_give_way(self, taken_at: float, others: Iterable[Running]) -> bool:
        """Returns whether a list has conflicted while the parts of another ran. Its own parts would go on fighting those."""
        return self.covers(taken_at) and any(it.has_conflicted and it.active_at >= taken_at for it in others)

    def next_list_at(self, running: list[Running], messages: int) -> float:
        """Returns when another list may start beside the running ones, with so many messages in all.

        None starts beside a list that has conflicted, so that its parts can finish. A list no longer counts once its
        transaction is unusually slow. It may wait for a lock, and must not hold back all other keys.
        """
        most = max(messages // BULK_MESSAGES_PER_TASK, 1)
        oldest_first = sorted(it.active_at for it in running)
        in_the_way = [oldest_first[-most]] if len(running) >= most else []
        in_the_way += [it.active_at for it in running if it.has_conflicted]
        return max(in_the_way, default=-math.inf) + max(SLOW_LIST_SECONDS, 2 * self.last_list_seconds)
