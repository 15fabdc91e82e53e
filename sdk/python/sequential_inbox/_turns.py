"""Limits how long process() and process_batch() wait for a permit (W42).

A call waits as long as the calls with a permit succeed, because its turn is then coming. Otherwise the pool has *stalled*:
the database does not answer, or each handler waits for a thread or task that is itself in this queue. The call then goes on
without a permit, so that it gets the free connection or the pool's own timeout.
"""

import logging
import time
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from ._deadline import PROMPT_SECONDS
from ._permits import Permit, Semaphore
from ._processor import Processor
from ._styles import Event

T = TypeVar("T")

log = logging.getLogger("sequential_inbox")


class Turns:
    """The turns of one call. It waits `grace` seconds longer unless calls fail, because their handlers may only be slow."""

    def __init__(self, consumer: Processor[Any], semaphore: Semaphore, grace: float = 0) -> None:
        self.consumer, self.semaphore, self.grace = consumer, semaphore, grace
        self.since = time.monotonic()
        self.is_without = False

    async def take(self, permit: Permit, wake: Event, is_needed: Callable[[], bool] = lambda: True) -> bool:
        """Returns false if the pool has stalled, or if the permit is no longer needed."""
        # A failure can end the grace meanwhile.
        return await permit.wait(self.consumer._style, wake, is_needed, lambda: min(self.seconds_left(), PROMPT_SECONDS))

    async def take_or_go_without(self, permit: Permit) -> None:
        """For a call that has only one task."""
        self.is_without = not await self.take(permit, self.consumer._style.event())
        if self.is_without and not self.semaphore.has_warned:
            self.semaphore.has_warned = True
            log.warning(
                "%s: calls stop waiting for their turn on the pool, because none has succeeded for 10 seconds: "
                "the database may be down, or the handlers may be waiting for such a call", self.consumer.name,
            )

    def note(self, has_succeeded: bool) -> None:
        """Notes how a transaction has ended. A success without a permit does not move the queue, and so does not count."""
        if self.is_without:
            return
        self.semaphore.is_failing = not has_succeeded
        if has_succeeded:
            self.semaphore.succeeded_at, self.semaphore.has_warned = time.monotonic(), False

    async def run(self, work: Callable[[Permit], Awaitable[T]]) -> T:
        """Runs a call that has only one task."""
        with Permit(self.semaphore) as permit:
            await self.take_or_go_without(permit)
            try:
                result = await work(permit)
            except Exception:
                self.note(False)
                raise
            self.note(True)
            return result

    def seconds_left(self) -> float:
        limit = PROMPT_SECONDS + (0 if self.semaphore.is_failing else self.grace)
        return max(self.since, self.semaphore.succeeded_at) + limit - time.monotonic()
