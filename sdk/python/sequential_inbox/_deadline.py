"""Deadlines for our own statements (W28), which would otherwise wait for ever on a connection that has fallen silent.

Setting one only stores a time. One thread looks at those of the whole process, for threads and event loops alike.
"""

import logging
import math
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

PROMPT_SECONDS = 10  # for a statement that waits for no handler
TICK_SECONDS = 0.5

log = logging.getLogger("sequential_inbox")


class Deadline:
    """Belongs to one transaction, and moves with each statement."""

    def __init__(self, consumer: str) -> None:
        self.consumer = consumer
        self.at = math.inf
        self.has_connected = False

    @contextmanager
    def watch(self, cut: Callable[[], None]) -> Iterator[None]:
        """Encloses BEGIN and COMMIT. Another thread calls `cut`, which must break the connection without waiting."""
        self.has_connected = True
        self.expect_answer()
        watchdog.add(self, cut)
        try:
            yield
        finally:
            watchdog.remove(self)

    def expect_answer(self, seconds: float | None = None) -> None:
        self.at = time.monotonic() + (PROMPT_SECONDS if seconds is None else seconds)

    def lift(self) -> None:
        self.at = math.inf


class Watchdog:
    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.lock = threading.Lock()  # held during a cut, so that the connection is not back in its pool by then
        self.cuts: dict[Deadline, Callable[[], None]] = {}
        self.is_running = False

    def add(self, deadline: Deadline, cut: Callable[[], None]) -> None:
        with self.lock:
            if not self.is_running:
                threading.Thread(target=self.run, name="sequential_inbox deadlines", daemon=True).start()
                self.is_running = True
            self.cuts[deadline] = cut

    def remove(self, deadline: Deadline) -> None:
        with self.lock:
            self.cuts.pop(deadline, None)

    def run(self) -> None:
        while True:
            time.sleep(TICK_SECONDS)
            with self.lock:
                for deadline in [it for it in self.cuts if it.at < time.monotonic()]:
                    self.expire(deadline)

    def expire(self, deadline: Deadline) -> None:
        deadline.lift()
        log.warning("%s: the database has not answered before the deadline, so its connection is discarded", deadline.consumer)
        try:
            self.cuts[deadline]()
        except Exception as error:  # the driver may have closed it just now
            log.warning("%s: cannot discard the connection: %r", deadline.consumer, error)


watchdog = Watchdog()
if hasattr(os, "register_at_fork"):  # a child has no such thread, and must leave its parent's connections alone
    os.register_at_fork(after_in_child=watchdog.reset)
