"""Limits how long process() and process_batch() wait for a permit (W42).

A call waits as long as the calls with a permit succeed, because its turn is then coming. After 10 seconds without
a success, the pool has *stalled*, and the first of these rows applies:

| if | the call |
|---|---|
| Its consumer has no permit, so the handlers may be waiting for this very call. | goes on without one |
| A call with a permit has met an outage meanwhile. | fails too |
| The stall has lasted for the longest lease among it and the running calls. | fails |

Only one call at a time goes on without a permit, and it counts as a holder: the pool has only one free connection.
"""

import logging
import time
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from ._deadline import PROMPT_SECONDS
from ._errors import is_outage
from ._permits import Permit, Semaphore
from ._processor import Processor
from ._styles import Event

LOOK_SECONDS = 1  # how often a call looks at a stalled pool
SKIPPING = (
    "%s: a call goes on without its turn on the pool, because none has succeeded for 10 seconds: "
    "if handlers wait for it in another thread, let them call it directly"
)
STALLED = (
    "the call has got no turn on the pool, because no call succeeds: "
    "the database is down, or a lock or slow handlers hold them up"
)

T = TypeVar("T")

log = logging.getLogger("sequential_inbox")


class Stalled(ConnectionError):
    pass


class Turns:
    """The turns of one call. Tasks may not skip the queue: they come from a broker's loop, which repeats a failed call."""

    def __init__(self, consumer: Processor[Any], semaphore: Semaphore, may_skip: bool) -> None:
        self.consumer, self.semaphore, self.may_skip = consumer, semaphore, may_skip
        self.since = time.monotonic()

    async def take(self, permit: Permit, wake: Event, is_needed: Callable[[], bool] = lambda: True) -> bool:
        """Returns false if the turn is no longer needed."""
        while not await permit.wait(self.consumer._style, wake, is_needed, self.seconds_to_wait):
            if not is_needed():
                return False
            if self.can_skip() and permit.skip():
                log.warning(SKIPPING, self.consumer.name)
                break
            if self.must_fail():
                raise Stalled(STALLED)
        self.semaphore.running[permit] = self.consumer.name, self.consumer.lease.total_seconds()
        return True

    async def note(self, permit: Permit, transactions: Awaitable[T]) -> T:
        """Notes how the last of them ends. One without a permit says nothing about the queue."""
        try:
            result = await transactions
        except Exception as error:
            if is_outage(error) and not isinstance(error, Stalled) and not permit.has_skipped():
                self.semaphore.outage_at = time.monotonic()
            raise
        self.note_success(permit)
        return result

    def note_success(self, permit: Permit) -> None:
        if not permit.has_skipped():
            self.semaphore.succeeded_at = time.monotonic()

    def quiet_since(self) -> float:
        return max(self.since, self.semaphore.succeeded_at)

    def stall_seconds(self) -> float:
        """Is negative before the stall."""
        return time.monotonic() - self.quiet_since() - PROMPT_SECONDS

    def can_skip(self) -> bool:
        is_running = any(name == self.consumer.name for name, _ in list(self.semaphore.running.values()))
        return self.may_skip and self.stall_seconds() >= 0 and not (is_running or self.semaphore.skipper)

    def must_fail(self) -> bool:
        leases = [self.consumer.lease.total_seconds(), *(lease for _, lease in list(self.semaphore.running.values()))]
        return self.stall_seconds() >= (0 if self.semaphore.outage_at > self.quiet_since() else max(leases))

    def seconds_to_wait(self) -> float:
        if (stall := self.stall_seconds()) < 0:
            return -stall
        return 0 if self.can_skip() or self.must_fail() else LOOK_SECONDS
