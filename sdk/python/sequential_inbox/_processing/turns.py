"""Lets the handlers that have asked for a stricter isolation level run one after the other, for a while after conflicts.

Those that change the same row would otherwise keep failing each other, until an unlucky message is a dead letter.
"""

import math
import threading
import time
from collections.abc import Awaitable, Callable

from .._inbox.errors import sqlstate
from .._styles.style import Event, Style

SERIALIZATION_FAILURE = "40001"
# Failures that lie further apart can be chance, and must not cost the concurrency. Each conflict also has a winner.
MOST_SUCCESSES_BETWEEN = 2
AFTER_CONFLICT_SECONDS = 10
# Neither a slow handler, nor one that calls its own consumer, may hold up the others for long.
LONGEST_WAIT_SECONDS = 2


class Turns:
    def __init__(self, style: Style) -> None:
        self.style, self.lock = style, threading.Lock()
        self.ends_at = -math.inf
        self.successes_since_conflict = math.inf
        self.last: Event | None = None  # is set at the end of the transaction that has come last

    def note_success(self) -> None:
        self.successes_since_conflict += 1

    def note_failure(self, error: BaseException) -> None:
        if sqlstate(error) != SERIALIZATION_FAILURE:
            return
        if self.successes_since_conflict <= MOST_SUCCESSES_BETWEEN:
            self.ends_at = time.monotonic() + AFTER_CONFLICT_SECONDS
        self.successes_since_conflict = 0

    async def run[T](self, transact: Callable[[], Awaitable[T]]) -> T:
        ended = self.style.event()
        with self.lock:
            previous, self.last = self.last, ended
        try:
            if previous and time.monotonic() < self.ends_at:
                await self.style.wait(previous, LONGEST_WAIT_SECONDS)
            return await transact()
        finally:
            ended.set()
