"""Lets a process run only one suspect at a time (W20).

A *suspect* is a stored message that was leased during a crash. The next crash counts against each suspect that the process
has polled, so an innocent one must not be there at that time. While a suspect runs, this gate is closed, and no call of
work() in the process may start a poll.

The pollers can be in several threads and event loops. Suspects are rare, so a poller that must wait simply asks again.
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
        self.invited: set[object] = set()  # pollers that have waited, and get one poll before the next suspect starts

    def enter(self, poller: object) -> bool:
        """Returns whether the poller may poll now.

        Invited pollers go first, so that one consumer's suspects cannot starve the other consumers.
        """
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
        """Call it when the poll has ended and any suspect that may not run is given back, or when the poller ends."""
        with self.lock:
            for pollers in self.polling, self.waiting, self.invited:
                pollers.discard(poller)

    def close(self) -> bool:
        """Closes the gate for a suspect. Returns false if another suspect has already closed it."""
        with self.lock:
            was_closed, self.is_closed = self.is_closed, True
            return not was_closed

    def has_polls(self) -> bool:
        """Returns whether polls are running or invited. A suspect waits for those before it starts."""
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
