"""Counts the workers and the concurrent tasks of each pool, so that process_batch() starts no more than it can serve (W42).

Further tasks would wait for a connection until the pool's timeout, and the workers would queue behind them.
"""

import math
import os
from collections.abc import Iterator
from contextlib import contextmanager
from weakref import WeakKeyDictionary

SPARE = 1  # for polls, and for a handler that needs a second connection, as put() does


@contextmanager
def reserve(pool: object, wanted: int, pool_size: float = math.inf) -> Iterator[int]:
    """Returns how many connections the caller may use: at least one, so that it never waits here."""
    counts, caller = reservations.setdefault(pool, {}), object()
    try:
        counts[caller] = wanted  # before the sum, so that two threads cannot both get the same free connections
        others = sum(counts.copy().values()) - wanted
        counts[caller] = int(max(1, min(wanted, pool_size - SPARE - others)))
        yield counts[caller]
    finally:
        del counts[caller]


reservations: WeakKeyDictionary[object, dict[object, int]] = WeakKeyDictionary()
if hasattr(os, "register_at_fork"):  # a child has none of those threads
    os.register_at_fork(after_in_child=reservations.clear)
