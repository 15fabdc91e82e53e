"""Limits how long process() and process_batch() wait for a permit (W42).

A call waits as long as the calls with a permit succeed, because its turn is then coming. After 10 seconds without
a success, the pool has *stalled*, and the first of these rows applies:

| if | the call |
|---|---|
| Its consumer has no permit. The handlers of the others may be waiting for this very call. | goes on without one |
| A call has met an outage meanwhile. | fails too |
| The stall has lasted for another lease. | fails |

Only one call of a consumer thus goes on. A crowd would take the free connection from handlers that are only slow.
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
    "the database is down, or handlers have outlived their lease"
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
        self.is_without = False

    def queue(self) -> Permit:
        return Permit(self.semaphore, caller=self.consumer.name)

    async def take(self, permit: Permit, wake: Event, is_needed: Callable[[], bool] = lambda: True) -> bool:
        """Returns false if the turn is no longer needed."""
        self.is_without = False
        if await permit.wait(self.consumer._style, wake, is_needed, lambda: self.seconds_to_wait(permit)):
            return True
        if not is_needed():
            return False
        if not self.can_skip(permit):
            raise Stalled(STALLED)
        log.warning(SKIPPING, self.consumer.name)
        self.is_without = True
        return True

    async def note(self, transactions: Awaitable[T]) -> T:
        """Notes how the last of them ends."""
        try:
            result = await transactions
        except Exception as error:
            if is_outage(error) and not isinstance(error, Stalled):
                self.semaphore.outage_at = time.monotonic()
            raise
        self.note_success()
        return result

    def note_success(self) -> None:
        """One without a permit does not move the queue, and so does not count."""
        if not self.is_without:
            self.semaphore.succeeded_at = time.monotonic()

    def can_skip(self, permit: Permit) -> bool:
        """The calls that run are at the front of the queue, also one that has skipped it."""
        return self.may_skip and next(it for it in list(self.semaphore.queue) if it.caller == permit.caller) is permit

    def seconds_to_wait(self, permit: Permit) -> float:
        start = max(self.since, self.semaphore.succeeded_at)
        if (stall := time.monotonic() - start - PROMPT_SECONDS) < 0:
            return -stall
        must_fail = self.semaphore.outage_at > start or stall >= self.consumer.lease.total_seconds()
        return 0 if self.can_skip(permit) or must_fail else LOOK_SECONDS
