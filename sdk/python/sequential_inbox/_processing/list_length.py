"""Lets the length of a bulk handler's lists follow its failures (W45).

A list that fails runs again in parts, so a long list wastes most of its work if it probably has a bad message.
"""

from .batch_size import BatchSize

SHORTEST = 80  # in a shorter list, the fixed cost of a transaction outweighs the work that is saved
LISTS_PER_GAP = 3  # so many lists fit between two failures
SMOOTHING = 4  # each failure moves the average by this fraction of its distance from the newest run


class ListLength(BatchSize):
    """A consumer's reader and workers share it without a lock, because a lost update does no harm."""

    def __init__(self, most: int) -> None:
        super().__init__(most, most)
        self.run = 0  # how many messages have finished since the last failure
        self.gap: float | None = None  # the moving average of those runs, or None if no failure is remembered

    def messages(self) -> int:
        if (gap := self.gap) is None:
            return self.most
        return min(max(int(max(gap, self.run) / LISTS_PER_GAP), SHORTEST), self.most)

    def after_finished(self, messages: int) -> None:
        self.run += messages
        if self.run >= LISTS_PER_GAP * self.most:
            self.gap = None

    def after_failure(self) -> None:
        gap, run, self.run = self.gap, self.run, 0
        self.gap = run if gap is None else gap + (run - gap) / SMOOTHING
