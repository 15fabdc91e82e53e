"""Keeps the handler from a broker's message that may be crashing the process (K3).

The reader gives such a message a *mark*, and passes it on like any other, so a duplicate costs no more than usual. If the
inbox lets it run, its transaction is rolled back, and the message is stored. The workers then find the one that is to blame.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

type Mark = Callable[[], None]  # is called if the stored message is new to the inbox

# A variable also reaches the messages that an override of process_batch() makes of the reader's.
current_mark: ContextVar[Mark | None] = ContextVar("sequential_inbox mark", default=None)


class TakenSuspect(Exception):
    """Rolls back a transaction that has taken a marked message, before any of its handlers runs."""


@contextmanager
def marking(mark: Mark | None) -> Iterator[None]:
    """Marks the messages that the reader passes to its consumer within the block."""
    current_mark.set(mark)
    try:
        yield
    finally:
        current_mark.set(None)  # unlike reset(), this works when an unfinished task is collected
