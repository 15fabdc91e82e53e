"""Runs the contexts of one process_batch() side by side, in threads or tasks (W42).

A *group* is the messages that must run one after the other. A *share* is the groups that a task takes at once.
"""

import math
from collections import defaultdict, deque
from contextlib import suppress
from functools import partial
from typing import Any

from .._inbox.errors import got_no_connection
from .._inbox.message import Outcome
from .._processing.batch_size import SMALLEST, BatchSize
from .._processing.bulk import BULK_MESSAGES_PER_TASK, lists_or_batches
from .._processing.permits import Caller, NoPermit, Permit, Semaphore
from .._processing.policy import Policy, is_bulk
from .._processing.processor import Job, Processor
from .._styles.style import Event, Task, join


class ConcurrentCall:
    """One call of process_batch(). Its threads need no lock, because each change of their shared state is atomic."""

    def __init__(self, processor: Processor, size: BatchSize, jobs: list[Job]) -> None:
        self.processor, self.policy, self.style = processor, processor.policy, processor.style
        self.size, self.jobs = size, jobs
        self.todo = deque(groups(jobs))
        self.outcomes: dict[int, Outcome] = {}  # by the index in `jobs`
        self.errors: list[BaseException] = []  # after the first, no task starts another message or batch
        self.refusals: list[Exception] = []  # the errors of the tasks that have got no permit or no connection
        self.wakes: list[Event] = []  # end the tasks' waits for a permit

    async def run(self) -> list[Outcome]:
        processor, policy = self.processor, self.policy
        batches = lists_or_batches(processor, self.size, self.jobs, processor.deliver)
        if not self.todo or not (semaphore := semaphore_for_caller(processor)):
            return await batches.run()
        caller = Caller(semaphore, policy, processor.style, may_skip=policy.concurrency == 1)
        if (tasks := self.count_tasks(semaphore)) > 1:
            return await self.run_side_by_side(caller, tasks)
        with caller.new_permit() as permit:
            await caller.acquire(permit, wake := processor.style.event())
            return await caller.run(permit, batches.run(partial(self.next_permit, caller, permit, wake)))

    async def next_permit(self, caller: Caller, permit: Permit, wake: Event, has_finished: bool) -> bool:
        """Queues for the permit again after each transaction.

        Otherwise the pool's other users would wait for all messages of a context.
        """
        if has_finished:  # a batch or a list also fails without an error in an outage
            caller.note_success(permit)
        permit.queue_again()
        return await caller.acquire(permit, wake, lambda: not self.errors)

    def count_tasks(self, semaphore: Semaphore) -> int:
        if self.policy.isolation == "serializable":  # even unrelated handlers would conflict, in the inbox's tables
            return 1
        useful = len(self.jobs) // (BULK_MESSAGES_PER_TASK if is_bulk(self.policy) else 1)
        return max(min(self.policy.concurrency, len(self.todo), useful, semaphore.limit or useful), 1)

    async def run_side_by_side(self, caller: Caller, tasks: int) -> list[Outcome]:
        """Runs rounds of tasks until all messages are finished, or a round finishes none.

        A task without a connection hands its messages back, possibly after the other tasks have ended. The next round runs
        them.
        """
        for it in self.jobs:
            it.has_other_tasks = True
        while self.todo:
            finished = len(self.outcomes)
            await self.run_tasks(caller, max(tasks - len(self.refusals), 1))
            # Prefer an exit or a cancellation to an Exception, after which the caller would only repeat the call.
            if self.errors:
                raise next((it for it in self.errors if not isinstance(it, Exception)), self.errors[0])
            if len(self.outcomes) == finished:
                raise self.refusals[-1]
        return [self.outcomes[index] for index in range(len(self.jobs))]

    async def run_tasks(self, caller: Caller, count: int) -> None:
        style, even_share = self.style, math.ceil(len(self.jobs) / count)
        self.wakes = [style.event() for _ in range(count)]
        tasks: list[Task] = []
        try:
            for slot, wake in enumerate(self.wakes):
                tasks.append(style.start_beside(self.run_task(caller, wake, even_share), slot))
            await self.wait_for(tasks)
        except BaseException as error:  # such as Ctrl-C, or the cancellation of our own task
            self.errors.append(error)
            self.wake_tasks()
            for task in tasks:
                task.cancel()
            await self.wait_for(tasks)
            raise

    async def wait_for(self, tasks: list[Task]) -> None:
        for task in tasks:
            await join(self.style, task, math.inf)

    def has_work(self) -> bool:
        return bool(self.todo) and not self.errors

    def wake_tasks(self) -> None:
        for it in self.wakes:
            if not it.is_set():
                it.set()

    async def run_task(self, caller: Caller, wake: Event, even_share: int) -> None:
        try:
            has_connection = True
            while has_connection and self.has_work():
                with caller.new_permit() as permit:
                    if await caller.acquire(permit, wake, self.has_work):
                        share = self.take_share(share_size(self.policy, self.size, even_share))
                        has_connection = await self.run_share(share, caller, permit, wake)
        except NoPermit as error:
            self.refusals.append(error)
        except BaseException as error:  # the wait was cancelled
            self.errors.append(error)
        finally:
            self.wake_tasks()
            self.style.close_connections()

    async def run_share(self, share: list[int], caller: Caller, permit: Permit, wake: Event) -> bool:
        """Returns false if it has got no permit or no connection, and has handed the rest of the share to the other tasks."""
        batches = lists_or_batches(self.processor, self.size, (self.jobs[it] for it in share), self.processor.deliver)
        try:
            await caller.run(permit, batches.run(partial(self.next_permit, caller, permit, wake)))
        except BaseException as error:  # if SystemExit escaped from a task, it would end the event loop
            if isinstance(error, Exception) and is_without_connection(error):
                self.refusals.append(error)
                self.todo.appendleft(share[len(batches.outcomes) :])
                return False
            self.errors.append(error)  # note it before the permit is released, so that no other task starts
        finally:
            self.outcomes.update(zip(share, batches.outcomes, strict=False))
        return True

    def take_share(self, messages: int) -> list[int]:
        """Takes whole groups until it has that many messages."""
        share: list[int] = []
        with suppress(IndexError):  # none is left
            while len(share) < messages:
                share += self.todo.popleft()
        return sorted(share)


async def deliver_with_permit(processor: Processor, job: Job) -> Outcome:
    if not (semaphore := semaphore_for_caller(processor)):
        return await processor.deliver(job)
    caller = Caller(semaphore, processor.policy, processor.style, may_skip=True)
    with caller.new_permit() as permit:
        await caller.acquire(permit, processor.style.event())
        return await caller.run(permit, processor.deliver(job))


def share_size(policy: Policy[Any], size: BatchSize, messages_per_task: int) -> int:
    """Returns how many messages fill a batch or a list, without leaving other tasks idle. It is 1 if a batch is too small."""
    messages = min(size.messages(), messages_per_task)
    return messages if messages >= SMALLEST or is_bulk(policy) else 1


def is_without_connection(error: Exception) -> bool:
    """Returns whether a task has got no permit or no connection. Another task may have more luck with its messages."""
    return isinstance(error, NoPermit) or got_no_connection(error)


def semaphore_for_caller(processor: Processor) -> Semaphore | None:
    """Returns the pool's semaphore, or None if the caller must run its messages itself, and without a permit.

    That applies to a test's transaction, to a pool of one connection, and to a handler that could deadlock if it waited.
    """
    if processor.policy.test_pool or processor.pool_size() == 1:
        return None
    return semaphore if (semaphore := processor.semaphore()).admit_caller() else None


def groups(jobs: list[Job]) -> list[list[int]]:
    """Returns the indexes of the messages that must run one after the other, the longest group first.

    Those are the messages of one context. An id that occurs in two contexts joins their groups.
    """
    parents = list(range(len(jobs)))  # a disjoint-set forest

    def root(index: int) -> int:
        while parents[index] != index:
            parents[index] = parents[parents[index]]
            index = parents[index]
        return index

    first: dict[tuple[str, str], int] = {}
    for index, it in enumerate(jobs):
        for key in it.order_keys():
            parents[root(index)] = root(first.setdefault(key, index))
    members = defaultdict(list)
    for index in range(len(jobs)):
        members[root(index)].append(index)
    return sorted(members.values(), key=len, reverse=True)
