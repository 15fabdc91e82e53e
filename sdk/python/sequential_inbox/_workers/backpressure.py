"""Slows the broker's loop down while the workers are draining stored messages (W31).

While a context has a stored message, the inbox stores its new messages too. A stored message costs several times as much as
one that runs directly, so the workers would never catch up with a loop that reads at full speed. Each message that the
workers finish therefore earns a credit, and the loop pays PRICE credits for each message that it has stored.
"""

import math
import threading
import time
from collections.abc import Callable

from .._styles.style import Event, Style

PRICE = 2  # for each stored message, the loop waits until the workers have finished this many
SECONDS_EACH = 0.1
SECONDS_IN_ALL = 1
MESSAGES_PER_WAIT = round(SECONDS_IN_ALL / SECONDS_EACH)


class Backpressure:
    def __init__(self, style: Style, batch_size: int, is_busy: Callable[[], bool]) -> None:
        self.style, self.is_busy = style, is_busy
        self.most = max(100, PRICE * batch_size)
        self.lock = threading.Lock()
        self.credits = 0
        self.finished_at = -math.inf
        self.readers: set[Event] = set()

    def earn(self, finished: int) -> None:
        with self.lock:
            self.credits = min(self.credits + finished, self.most)
            self.finished_at = time.monotonic()
        self.wake_readers()

    def wake_readers(self) -> None:
        for reader in self.readers.copy():
            reader.set()

    def spend(self, wanted: int) -> int:
        with self.lock:
            spent = min(wanted, self.credits)
            self.credits -= spent
            return spent

    async def yield_to_workers(self, stored: int, is_bulk: bool) -> None:
        """Waits until the workers have paid for that many stored messages, or are idle, but at most SECONDS_IN_ALL."""
        # A call of a bulk handler takes longer than a single message, but finishes hundreds at once.
        longest_gap = SECONDS_IN_ALL if is_bulk else SECONDS_EACH
        # Workers with slow handlers would not get faster if the loop waited.
        if time.monotonic() > self.finished_at + longest_gap:
            return
        owed, end = PRICE * stored, time.monotonic() + min(SECONDS_EACH * stored, SECONDS_IN_ALL)
        self.readers.add(wake := self.style.event())
        try:
            while self.is_busy() and (owed := owed - self.spend(owed)) and (seconds := end - time.monotonic()) > 0:
                await self.style.wait(wake, seconds)
                wake.clear()
        finally:
            self.readers.remove(wake)
