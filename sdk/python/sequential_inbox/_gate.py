"""Lets a process hold only one suspect at a time (W20), because a crash counts against each one that it has polled.

The pollers can be in several threads and event loops. Suspects are rare, so those that wait simply ask again.
"""

import os
import threading
import time

INVITATION_SECONDS = 1


class Gate:
    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.lock = threading.Lock()
        self.is_closed = False
        self.opened_at = 0.0
        self.polling: set[object] = set()
        self.waiting: set[object] = set()
        self.invited: set[object] = set()  # they have waited, and get a poll before the next suspect starts

    def enter(self, poller: object) -> bool:
        """Returns whether it may poll now. The invited go first, so that one consumer's suspects cannot starve the others."""
        with self.lock:
            if poller not in self.invited:
                if self.is_closed:
                    self.waiting.add(poller)
                    return False
                if self.invited and time.monotonic() < self.opened_at + INVITATION_SECONDS:
                    return False
            self.polling.add(poller)
            return True

    def leave(self, poller: object) -> None:
        """Call it after the poll and after giving back its suspect, or when the poller ends."""
        with self.lock:
            for pollers in self.polling, self.waiting, self.invited:
                pollers.discard(poller)

    def close(self) -> bool:
        """Returns false if another suspect has closed it."""
        with self.lock:
            was_closed, self.is_closed = self.is_closed, True
            return not was_closed

    def has_polls(self) -> bool:
        with self.lock:
            return bool(self.polling or self.invited)

    def open(self) -> None:
        with self.lock:
            self.is_closed, self.opened_at = False, time.monotonic()
            self.invited |= self.waiting
            self.waiting.clear()


gate = Gate()
if hasattr(os, "register_at_fork"):  # a child has none of the pollers
    os.register_at_fork(after_in_child=gate.reset)
