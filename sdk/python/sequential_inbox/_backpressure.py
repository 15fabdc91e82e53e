"""Lets the broker's reader store messages more slowly than busy workers drain them (W31).

A stored message costs several times as much as one that runs directly, so the workers would never catch up otherwise.
"""

import math
import threading
import time
from collections.abc import Callable

from ._styles import Event, Style

PRICE = 2  # the finished messages for which a stored one waits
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
        longest_gap = SECONDS_IN_ALL if is_bulk else SECONDS_EACH  # a list takes longer, but finishes hundreds at once
        if time.monotonic() > self.finished_at + longest_gap:  # slow handlers gain nothing from it
            return
        owed, end = PRICE * stored, time.monotonic() + min(SECONDS_EACH * stored, SECONDS_IN_ALL)
        self.readers.add(wake := self.style.event())
        try:
            while self.is_busy() and (owed := owed - self.spend(owed)) and (seconds := end - time.monotonic()) > 0:
                await self.style.wait(wake, seconds)
                wake.clear()
        finally:
            self.readers.remove(wake)
