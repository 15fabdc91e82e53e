"""Shares the connections of a pool among process(), process_batch() and the workers of all its consumers (W42).

Without a limit, they could hold all connections, and a handler that needs a second one would wait until the pool's
timeout. Each pool therefore has a fair semaphore, with a *permit* for each connection but one.

A call waits for its permit without a time limit, because the handlers that hold the permits may only be slow. There are
two exceptions, and the first that applies counts:

| no call with a permit has succeeded for | and | the waiting call |
|---|---|---|
| 10 seconds plus the holders' longest lease | no call of its own consumer holds a permit | goes on without one |
| 10 seconds | a call with a permit has met an outage meanwhile | raises NoPermit |

The first exception ends a deadlock: the running handlers may be waiting for this very call, in another thread or task.
Only one call at a time goes on without a permit, and it counts as a holder, because the pool has one free connection.
"""

import logging
import math
import os
import time
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, Self
from weakref import WeakKeyDictionary

from .._inbox.deadline import PROMPT_SECONDS
from .._inbox.errors import is_outage
from .._styles.style import Event, Style
from .policy import Policy

LOOK_SECONDS = 1  # how often a waiting call checks the two exceptions, once nothing has succeeded for 10 seconds
SKIPPING = (
    "%s: a call goes on without a permit for the pool, because no call has succeeded for the lease plus 10 seconds: "
    "if handlers wait for it in another thread, let them call it directly"
)
NO_PERMIT = "the call has got no permit for the pool, because the calls that hold them have met an outage of the database"


log = logging.getLogger("sequential_inbox")


class NoPermit(ConnectionError):
    pass


class Semaphore:
    """A queue of permits, of which the first `limit` are granted.

    A release admits at most one waiting permit, so it never displaces one that is granted. Threads need no lock, because
    each access to the queue is atomic.
    """

    def __init__(self) -> None:
        self.queue: dict[Permit, None] = {}  # an ordered set
        self.waiting: set[Permit] = set()  # the permits that are in wait()
        self.limit: int | None = None  # None until a consumer with `concurrency` uses the pool
        self.calls_other_pools = False  # whether a holder has ever asked for a permit of another pool
        self.succeeded_at = self.outage_at = -math.inf  # the last success and the last outage of a call with a permit
        self.skipper: dict[None, Permit] = {}  # that of the call which has skipped the queue; setdefault() is atomic

    def fit(self, pool_size: float) -> None:
        self.limit = None if pool_size == math.inf else max(int(pool_size) - 1, 1)

    def granted(self) -> list[Permit]:
        """Workers never get the last of several permits, or their slow handlers would stop the broker's loop."""
        queue, limit = list(self.queue), self.limit
        if limit is None:
            return queue
        granted, left_for_workers = list(self.skipper.values()), max(limit - 1, 1)
        skipper = granted[0] if granted else None
        for it in queue:
            if len(granted) >= limit:
                break
            left_for_workers -= it.is_for_worker
            if it is not skipper and not (it.is_for_worker and left_for_workers < 0):
                granted.append(it)
        return granted

    def is_contended(self) -> bool:
        return len(self.queue) > (self.limit or math.inf)

    def admit_caller(self) -> bool:
        """Returns false if the current thread or task must run without a permit, because it is a handler that has one.

        Such a handler could deadlock if it waited for its own pool, or for a pool whose handlers call other pools too.
        """
        own = [it.semaphore for it in held.get() if it in it.semaphore.queue]
        if self in own:
            return False
        for it in own:  # each writes before it reads, so at least one of two pools that call each other notices
            it.calls_other_pools = True
        return not (own and self.calls_other_pools)


class Permit:
    """Joins the semaphore's queue when it is created. Release it, whether it was granted or not."""

    def __init__(self, semaphore: Semaphore, policy: Policy[Any], is_for_worker: bool = False) -> None:
        self.semaphore, self.policy, self.is_for_worker = semaphore, policy, is_for_worker
        self.wake: Event | None = None  # only during wait()
        semaphore.queue[self] = None

    def is_granted(self) -> bool:
        queue = self.semaphore.queue
        return self in (queue if len(queue) < (self.semaphore.limit or 0) else self.semaphore.granted())

    async def wait(
        self, style: Style, wake: Event, is_needed: Callable[[], bool], seconds_left: Callable[[], float] = lambda: math.inf
    ) -> bool:
        """Returns whether the permit is granted in time, and still needed. Set `wake` when it is no longer needed."""
        if self.is_granted():
            return is_needed()
        self.wake = wake
        self.semaphore.waiting.add(self)
        is_granted = self.is_granted()
        while (is_wanted := is_needed()) and not is_granted and (seconds := seconds_left()) > 0:
            await style.wait(wake, seconds)
            if wake.is_set():  # only a release can grant it, and that sets `wake`
                wake.clear()
                is_granted = self.is_granted()
        self.wake = None
        self.semaphore.waiting.discard(self)
        return is_wanted and is_granted

    def skip(self) -> bool:
        """Counts it as granted, unless another permit has skipped the queue. The next release then admits nobody."""
        return self.semaphore.skipper.setdefault(None, self) is self

    def has_skipped(self) -> bool:
        return self.semaphore.skipper.get(None) is self

    def queue_again(self) -> None:
        """Lets the permits that are waiting go first. Call wait() afterwards."""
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
        self.semaphore.waiting.discard(self)
        if self.has_skipped():
            self.semaphore.skipper.clear()
        for it in self.semaphore.granted() if self.semaphore.waiting else ():
            if wake := it.wake:
                wake.set()


class Caller:
    """One call that asks for permits. It applies the two exceptions at the top of this file.

    The tasks of process_batch() and of the Kafka loop may not skip the queue: no handler waits for a broker's loop.
    """

    def __init__(self, semaphore: Semaphore, policy: Policy[Any], style: Style, may_skip: bool) -> None:
        self.semaphore, self.policy, self.style, self.may_skip = semaphore, policy, style, may_skip
        self.started_at = time.monotonic()

    def new_permit(self) -> Permit:
        return Permit(self.semaphore, self.policy)

    async def acquire(self, permit: Permit, wake: Event, is_needed: Callable[[], bool] = lambda: True) -> bool:
        """Returns false if the permit is no longer needed. Set `wake` when that happens."""
        while not await permit.wait(self.style, wake, is_needed, self.seconds_to_wait):
            if not is_needed():
                return False
            if self.can_skip() and permit.skip():
                log.warning(SKIPPING, self.policy.name)
                break
            if self.must_fail():
                raise NoPermit(NO_PERMIT)
        return True

    async def run[T](self, permit: Permit, transactions: Awaitable[T]) -> T:
        """Awaits the transactions, and lets the waiting calls know whether the last one has succeeded or met an outage.

        An empty result is no success, because a batch or a list fails without an error, also in an outage. A call that has
        skipped the queue reports nothing, because its result does not show whether the queue moves.
        """
        try:
            result = await transactions
        except Exception as error:
            if is_outage(error) and not isinstance(error, NoPermit) and not permit.has_skipped():
                self.semaphore.outage_at = time.monotonic()
            raise
        if result:
            self.note_success(permit)
        return result

    def note_success(self, permit: Permit) -> None:
        if not permit.has_skipped():
            self.semaphore.succeeded_at = time.monotonic()

    def quiet_since(self) -> float:
        return max(self.started_at, self.semaphore.succeeded_at)

    def stall_seconds(self) -> float:
        """Returns for how much longer than 10 seconds nothing has succeeded. Before that, the result is negative."""
        return time.monotonic() - self.quiet_since() - PROMPT_SECONDS

    def can_skip(self) -> bool:
        if not self.may_skip or self.semaphore.skipper:
            return False
        holders = self.semaphore.granted()
        if any(it.policy.name == self.policy.name and not it.is_for_worker for it in holders):
            return False
        return self.stall_seconds() >= max((it.policy.lease.total_seconds() for it in holders), default=0)

    def must_fail(self) -> bool:
        return self.stall_seconds() >= 0 and self.semaphore.outage_at > self.quiet_since()

    def seconds_to_wait(self) -> float:
        if (stall := self.stall_seconds()) < 0:
            return -stall
        return 0 if self.can_skip() or self.must_fail() else LOOK_SECONDS


def semaphore_of(pool: object) -> Semaphore:
    return semaphores.get(pool) or semaphores.setdefault(pool, Semaphore())


held: ContextVar[tuple[Permit, ...]] = ContextVar("sequential_inbox permits", default=())
semaphores: WeakKeyDictionary[object, Semaphore] = WeakKeyDictionary()
if hasattr(os, "register_at_fork"):  # a child has none of the threads that hold permits
    os.register_at_fork(after_in_child=semaphores.clear)
