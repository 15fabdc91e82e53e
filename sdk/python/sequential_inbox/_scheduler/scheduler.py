"""Chooses how the messages of a call run, and lets the call keep pace with the consumer's workers."""

from collections.abc import Iterable

from .._inbox.message import Message, Outcome
from .._processing.batch_size import SMALLEST, BatchSize
from .._processing.bulk import lists_or_batches
from .._processing.cancellation import worker_of
from .._processing.policy import is_bulk
from .._processing.processor import Processor
from .._workers.backpressure import MESSAGES_PER_WAIT, Backpressure
from .._workers.workers import Workers
from .concurrency import ConcurrentCall, deliver_with_permit

LONG_PAUSE_SECONDS = 1


class Scheduler:
    """It tells the workers about stored messages, and slows the caller down for them."""

    def __init__(self, processor: Processor) -> None:
        self.processor, self.policy = processor, processor.policy
        self.works: set[Workers] = set()
        most, lists = self.policy.batch_size, processor.list_length if is_bulk(self.policy) else None
        works = self.works  # the function below must not keep the scheduler alive
        self.backpressure = Backpressure(processor.style, most, lambda: any(it.is_busy() for it in works.copy()))
        self.reader_size = lists or BatchSize(SMALLEST, most)
        # The workers start without batches, until they have seen ten fast handlers.
        self.workers_size = lists or BatchSize(SMALLEST - 0.1, most)

    def _needs_permits(self) -> bool:
        """Returns whether calls must ask the pool's semaphore for a permit (W42).

        Once one consumer of a pool has a `concurrency`, all must ask, or the others would use up the spare connection.
        """
        return self.policy.concurrency > 1 or self.processor.semaphore().limit is not None

    async def process(self, message: Message) -> Outcome:
        job = self.processor.prepare(message)
        outcome = await (deliver_with_permit(self.processor, job) if self._needs_permits() else self.processor.deliver(job))
        await self.tell_workers([outcome])
        return outcome

    async def process_batch(self, messages: Iterable[Message]) -> list[Outcome]:
        jobs = [self.processor.prepare(it) for it in messages]
        if self._needs_permits():
            outcomes = await ConcurrentCall(self.processor, self.reader_size, jobs).run()
        else:
            outcomes = await lists_or_batches(self.processor, self.reader_size, jobs, self.processor.deliver).run()
        await self.tell_workers(outcomes)
        return outcomes

    async def tell_workers(self, outcomes: list[Outcome]) -> None:
        """If a call from outside the workers may have stored messages, wakes the workers, and lets them catch up."""
        if worker_of(self.policy) or all(it == "processed" for it in outcomes):
            return
        for work in self.works.copy():
            if work.pause > LONG_PAUSE_SECONDS:  # or the stored message would wait for the end of that pause (W19)
                work.wake.set()
        if stored := outcomes.count("not_taken"):
            # One wait lasts at most a second, but concurrent tasks or a bulk handler can store more messages than the
            # workers drain in that time. Those therefore wait once for every few messages (W42).
            step = MESSAGES_PER_WAIT if self.policy.concurrency > 1 or is_bulk(self.policy) else stored
            for left in range(stored, 0, -step):
                await self.backpressure.yield_to_workers(min(left, step), is_bulk(self.policy))

    async def put(self, message: Message, within: object) -> None:
        await self.processor.store(message, within)
        for work in self.works.copy():
            work.trickle.interrupt()
            work.wake.set()
