"""Runs the contexts of one process_batch() side by side, in threads or tasks (W42)."""

import math
from collections import defaultdict, deque
from contextlib import suppress
from typing import Any

from ._batch_size import SMALLEST, BatchSize
from ._lists import lists_or_batches
from ._message import Outcome
from ._pool_budget import reserve
from ._processor import Delivery, Processor
from ._styles import Job, join

BULK_MESSAGES_PER_TASK = 100  # shorter lists only fill the CPUs


class ConcurrentCall:
    """Its threads need no lock, because each change of their shared state is one atomic operation."""

    def __init__(self, consumer: Processor[Any], size: BatchSize, deliveries: list[Delivery]) -> None:
        self.consumer, self.size, self.deliveries = consumer, size, deliveries
        self.todo = deque(groups(deliveries))
        self.outcomes: dict[int, Outcome] = {}  # by the index in `deliveries`
        self.errors: list[BaseException] = []  # after the first, no task starts another message or batch

    async def run(self) -> list[Outcome]:
        consumer = self.consumer
        useful = len(self.deliveries) // (BULK_MESSAGES_PER_TASK if consumer._is_bulk() else 1)
        with reserve(consumer._pool_key(), min(consumer.concurrency, len(self.todo), useful), consumer._pool_size()) as tasks:
            if tasks == 1:
                return await lists_or_batches(consumer, self.size, self.deliveries, consumer._deliver).run()
            await self.run_tasks(tasks)
        if self.errors:  # the caller would repeat the call after an Exception, so that must not hide an exit
            raise next((it for it in self.errors if not isinstance(it, Exception)), self.errors[0])
        return [self.outcomes[index] for index in range(len(self.deliveries))]

    async def run_tasks(self, count: int) -> None:
        style, even_share = self.consumer._style, math.ceil(len(self.deliveries) / count)
        jobs: list[Job] = []
        try:
            for slot in range(count):
                jobs.append(style.start_beside(self.run_shares(even_share), slot))
            await self.wait_for(jobs)
        except BaseException as error:  # such as Ctrl-C, or the cancellation of our own task
            self.errors.append(error)
            for job in jobs:
                job.cancel()
            await self.wait_for(jobs)
            raise

    async def wait_for(self, jobs: list[Job]) -> None:
        for job in jobs:
            await join(self.consumer._style, job, math.inf)

    async def run_shares(self, even_share: int) -> None:
        try:
            while not self.errors and (share := self.take_share(min(self.size.messages(), even_share))):
                deliveries = [self.deliveries[it] for it in share]
                batches = lists_or_batches(self.consumer, self.size, deliveries, self.consumer._deliver)
                self.outcomes.update(zip(share, await batches.run(lambda: bool(self.errors)), strict=False))
        except BaseException as error:  # if SystemExit escaped from a task, it would end the event loop
            self.errors.append(error)
        finally:
            self.consumer._style.close_connections()

    def take_share(self, messages: int) -> list[int]:
        """Takes whole groups until it has that many messages, or one group if they are too few for a batch."""
        share: list[int] = []
        with suppress(IndexError):  # none is left
            while len(share) < (messages if messages >= SMALLEST or self.consumer._is_bulk() else 1):
                share += self.todo.popleft()
        return sorted(share)


def groups(deliveries: list[Delivery]) -> list[list[int]]:
    """Returns the indexes of the messages that must run in turn, the longest group first.

    Those are the messages of one context. An id that occurs in two contexts joins their groups: otherwise a race would
    decide which message is the duplicate, or the second would find the handler of the first still running (W21).
    """
    parents = list(range(len(deliveries)))  # a disjoint-set forest

    def root(index: int) -> int:
        while parents[index] != index:
            parents[index] = parents[parents[index]]
            index = parents[index]
        return index

    first: dict[tuple[str, str], int] = {}
    for index, it in enumerate(deliveries):
        for field, value in ("context", it.message.context), ("id", it.message.id):
            if value is not None:
                parents[root(index)] = root(first.setdefault((field, value), index))
    members = defaultdict(list)
    for index in range(len(deliveries)):
        members[root(index)].append(index)
    return sorted(members.values(), key=len, reverse=True)
