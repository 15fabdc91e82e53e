"""A fair semaphore for each pool, which process(), process_batch() and the workers of all its consumers share (W42).

Without it, they could hold all connections, and a handler that needs a second one would wait until the pool's timeout.
The semaphore is a queue whose first `limit` entries are granted, not counting workers beyond their own limit. A release
admits at most one entry, so it displaces none. Threads need no lock, because each access to the queue is atomic.
"""

import math
import os
from collections.abc import Callable
from contextvars import ContextVar
from typing import Self
from weakref import WeakKeyDictionary

from ._styles import Event, Style


class Semaphore:
    def __init__(self) -> None:
        self.queue: dict[Permit, None] = {}  # an ordered set
        self.limit: int | None = None  # None until a consumer with `concurrency` uses the pool
        self.calls_other_pools = False  # whether a holder has ever asked for a permit of another pool
        # The rest is about its calls: see _turns.py.
        self.succeeded_at = self.outage_at = -math.inf
        self.running: dict[Permit, tuple[str, float]] = {}  # the consumer's name and lease for each turn
        self.skipper: dict[None, Permit] = {}  # the call that goes on without a permit; setdefault() is atomic

    def fit(self, pool_size: float) -> None:
        self.limit = None if pool_size == math.inf else max(int(pool_size) - 1, 1)

    def granted(self) -> "list[Permit]":
        """Workers never get the last of several permits, or their slow handlers would stop the broker's loop."""
        queue, limit = list(self.queue), self.limit
        if limit is None:
            return queue
        surplus = set([it for it in queue if it.is_for_worker][max(limit - 1, 1) :])
        skipper = list(self.skipper.values())
        return (skipper + [it for it in queue if it not in surplus and it not in skipper])[:limit]

    def is_contended(self) -> bool:
        return len(self.queue) > (self.limit or math.inf)

    def admit_caller(self) -> bool:
        """A handler could deadlock if it waited for its own pool, or for a pool whose handlers call other pools too."""
        own = [it.semaphore for it in held.get() if it in it.semaphore.queue]
        if self in own:
            return False
        for it in own:  # each writes before it reads, so at least one of two pools that call each other notices
            it.calls_other_pools = True
        return not (own and self.calls_other_pools)


class Permit:
    """Queues when it is created. Release it, whether it was granted or not."""

    def __init__(self, semaphore: Semaphore, is_for_worker: bool = False) -> None:
        self.semaphore, self.is_for_worker = semaphore, is_for_worker
        self.wake: Event | None = None  # only during wait()
        semaphore.queue[self] = None

    def is_granted(self) -> bool:
        return self in self.semaphore.granted()

    async def wait(
        self, style: Style, wake: Event, is_needed: Callable[[], bool], seconds_left: Callable[[], float] = lambda: math.inf
    ) -> bool:
        """Returns whether the permit is granted in time, and still needed. Set `wake` when it is no longer needed."""
        self.wake = wake
        is_granted = self.is_granted()
        while (is_wanted := is_needed()) and not is_granted and (seconds := seconds_left()) > 0:
            await style.wait(wake, seconds)
            if wake.is_set():  # each look reads the whole queue
                wake.clear()
                is_granted = self.is_granted()
        self.wake = None
        return is_wanted and is_granted

    def skip(self) -> bool:
        """Counts it as granted, unless another permit has skipped the queue. The next release then admits nobody."""
        return self.semaphore.skipper.setdefault(None, self) is self

    def has_skipped(self) -> bool:
        return self.semaphore.skipper.get(None) is self

    def queue_again(self) -> None:
        """Lets those that wait go first. Call wait() afterwards."""
        if self.semaphore.is_contended() or self.has_skipped():
            self.release()
            self.semaphore.queue[self] = None

    def __enter__(self) -> Self:
        """Encloses the handlers that run under this permit, and releases it afterwards."""
        self.outer = held.get()
        held.set((*self.outer, self))
        return self

    def __exit__(self, *_: object) -> None:
        self.release()
        held.set(self.outer)  # unlike reset(), this works when an unfinished task is collected

    def release(self) -> None:
        """A second call does no harm."""
        self.semaphore.queue.pop(self, None)
        self.semaphore.running.pop(self, None)
        if self.has_skipped():
            self.semaphore.skipper.clear()
        for it in self.semaphore.granted() if self.semaphore.limit else ():
            if wake := it.wake:
                wake.set()


def semaphore_of(pool: object) -> Semaphore:
    return semaphores.get(pool) or semaphores.setdefault(pool, Semaphore())


held: ContextVar[tuple[Permit, ...]] = ContextVar("sequential_inbox permits", default=())
semaphores: WeakKeyDictionary[object, Semaphore] = WeakKeyDictionary()
if hasattr(os, "register_at_fork"):  # a child has none of the threads that hold permits
    os.register_at_fork(after_in_child=semaphores.clear)
