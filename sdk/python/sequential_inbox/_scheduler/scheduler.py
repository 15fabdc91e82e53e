"""Chooses how the messages of a call run, and lets the call keep pace with the consumer's workers."""

from collections.abc import Iterable

from .._inbox.message import Message, Outcome
from .._processing.batch_size import SMALLEST, BatchSize
from .._processing.bulk import lists_or_batches
from .._processing.policy import AnyHandler
from .._processing.processor import Processor
from .._workers.backpressure import MESSAGES_PER_WAIT, Backpressure
from .._workers.workers import Workers
from .concurrency import ConcurrentCall, deliver_with_permit

LONG_PAUSE_SECONDS = 1


class Scheduler[Handler: AnyHandler](Processor[Handler]):
    """It tells the workers about stored messages, and slows the caller down for them."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self._works: set[Workers] = set()
        works = self._works  # the function below must not keep the consumer alive
        self._backpressure = Backpressure(self._style, self.batch_size, lambda: any(it.is_busy() for it in works.copy()))
        self._reader_size = self._list_length if self._is_bulk() else BatchSize(SMALLEST, self.batch_size)
        # The workers start without batches, until they have seen ten fast handlers.
        self._workers_size = self._list_length if self._is_bulk() else BatchSize(SMALLEST - 0.1, self.batch_size)

    def _needs_permits(self) -> bool:
        """Returns whether calls must ask the pool's semaphore for a permit (W42).

        Once one consumer of a pool has a `concurrency`, all must ask, or the others would use up the spare connection.
        """
        return self.concurrency > 1 or self._semaphore().limit is not None

    async def _process(self, message: Message) -> Outcome:
        if (caller := self._caller()) and caller.store_instead:
            return await caller.store_instead(message)
        job = self._prepare(message)
        outcome = await (deliver_with_permit(self, job) if self._needs_permits() else self._deliver(job))
        await self._tell_workers([outcome])
        return outcome

    async def _process_batch(self, messages: Iterable[Message]) -> list[Outcome]:
        if (caller := self._caller()) and caller.store_instead:
            return [await caller.store_instead(it) for it in messages]
        jobs = [self._prepare(it) for it in messages]
        if self._needs_permits():
            outcomes = await ConcurrentCall(self, self._reader_size, jobs).run()
        else:
            outcomes = await lists_or_batches(self, self._reader_size, jobs, self._deliver).run()
        await self._tell_workers(outcomes)
        return outcomes

    async def _tell_workers(self, outcomes: list[Outcome]) -> None:
        """If a call from outside the workers may have stored messages, wakes the workers, and lets them catch up."""
        if self._worker() or all(it == "processed" for it in outcomes):
            return
        for work in self._works.copy():
            if work.pause > LONG_PAUSE_SECONDS:  # or the stored message would wait for the end of that pause (W19)
                work.wake.set()
        if stored := outcomes.count("not_taken"):
            # One wait lasts at most a second, but concurrent tasks or a bulk handler can store more messages than the
            # workers drain in that time. Those therefore wait once for every few messages (W42).
            step = MESSAGES_PER_WAIT if self.concurrency > 1 or self._is_bulk() else stored
            for left in range(stored, 0, -step):
                await self._backpressure.yield_to_workers(min(left, step), self._is_bulk())

    async def _put(self, message: Message, within: object) -> bool:
        is_new = await self._store(message, within)
        for work in self._works.copy():
            work.trickle.interrupt()
            work.wake.set()
        return is_new
