"""Lets one of our threads run a handler itself, and still lets a time limit abandon that handler.

Python cannot stop a thread, and a switch to a second thread and back would slow each message down. The task therefore
suspends its coroutine, and leaves the handler to its thread as an *errand*. A suspended coroutine belongs to no thread. If
the handler hangs, a new thread resumes the coroutine and replaces the old thread, which ends when the handler does.
"""

import threading
from collections.abc import Callable, Generator
from contextvars import copy_context

THREAD_NAME = "sequential_inbox"


class Errand:
    """Await it, and then look at `is_accepted`.

    A thread declines the errand if the application's code has called the coroutine, because that call cannot move.
    """

    def __init__(self, function: Callable[[Errand], None]) -> None:
        """`function` must not raise. It gets a copy of the current context variables."""
        self.function, self.context = function, copy_context()
        self.is_accepted = self.is_abandoned = False
        self.claim = threading.Lock()  # the thread that gets it resumes the coroutine
        self.dismissal = threading.Lock()

    def __await__(self) -> Generator[Errand]:
        yield self

    def run(self, replace_thread: Callable[[], None]) -> bool:
        """Returns false if the errand was abandoned. Another thread has then called `replace_thread`."""
        self.replace_thread, self.is_accepted = replace_thread, True
        self.dismissal.acquire()
        self.context.run(self.function, self)
        if self.claim.acquire(blocking=False):
            return True
        self.dismissal.acquire()
        return False

    def abandon(self) -> None:
        """Resumes the coroutine in a new thread, unless the function ends first. Any thread can call it."""
        threading.Thread(target=self.take_over, name=THREAD_NAME, daemon=True).start()

    def take_over(self) -> None:
        if self.claim.acquire(blocking=False):
            self.is_abandoned = True
            self.replace_thread()

    def dismiss_thread(self) -> None:
        """Lets the old thread end, once the coroutine has closed the handler's connection.

        Until then it waits, because at its end, it would give Django's connection back to the pool.
        """
        self.dismissal.release()
