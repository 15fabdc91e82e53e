"""Runs the messages of a broker's loop while the loop reads on, so that a slow one holds back only its own key (K1).

The loop adds its polls to a queue. The dispatcher starts a task for each *share* that is due: one message, a batch, or a
bulk handler's list. The task runs one transaction, and gives back whatever that has not finished, so that no message waits
behind a slow one of another key. Only the parts of a failed list stay with their task, because a later share would mix
them with other messages.

A task takes its share before it has a permit and a connection, because each of our transactions gets its own connection
from the pool. If it gets none, it gives the share back.
"""

import inspect
import math
import threading
import time
from collections.abc import Sequence
from contextvars import Context, copy_context
from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Any, Generic, NamedTuple, Protocol, TypeVar

from .._batches import Batches
from .._bulk import lists_or_batches
from .._concurrency import BULK_MESSAGES_PER_TASK, is_without_connection, semaphore_for_caller, share_size
from .._consumers import AnyStyle, Async, Blocking
from .._message import Message, Outcome
from .._permits import Caller
from .._policy import DEFAULT_LIST_SIZE
from .._processor import Job
from .._styles import Event, Start, Task
from .._transaction import on_begin
from .._workers import TICK_SECONDS
from .queue import Arrival, Entry, Limits, Queue

R = TypeVar("R")  # a poll's receipt
R_contra = TypeVar("R_contra", contravariant=True)

LIMITS = Limits(unfinished=5000, bytes=64 * 2**20, unacknowledged=100_000)
REPEAT_SECONDS = 1  # the pause after an error
# A bulk handler's short list does not start beside one that is younger than this. Many short lists would only fill the
# CPUs, and would deadlock if they lock rows in no fixed order.
LIST_INTERVAL_SECONDS = 0.02


class Loop(Protocol[R_contra]):
    """What the dispatcher needs from the broker's loop. Any task can call these methods, so none of them may wait."""

    stopping: Event

    def is_stopping(self) -> bool:
        """Can be true a moment before `stopping` is set."""

    def acknowledge(self, receipt: R_contra) -> None: ...

    def warn_of_repeat(self, error: Exception) -> None: ...

    def fail(self, error: BaseException) -> None:
        """Sets `stopping`, and raises the error when all has ended."""


class Queued(NamedTuple):
    job: Job
    context: Context  # the loop's context variables when it added the poll, which the handler gets


@dataclass(eq=False)
class Share:
    entries: list[Entry[Queued]]  # the messages that its task has not finished or given back
    batches: Batches  # runs them
    wake: Event  # ends its task's wait for a permit
    slot: int  # the index of the thread that runs its task
    is_in_transaction: bool = False  # not yet while it waits for a connection; and until its messages count as finished

    def note_begin(self) -> None:
        self.is_in_transaction = True


def can_read_on(consumer: AnyStyle[Any]) -> bool:
    """Returns false if the loop must pass each poll to process_batch().

    Without `concurrency`, and at SERIALIZABLE, users can rely on the order between keys. A test's transaction has only one
    connection. And whoever has overridden process_batch(), say to set a tenant, must go on seeing each message.
    """
    method = inspect.getattr_static(consumer, "process_batch")
    is_overridden = method is not Blocking.process_batch and method is not Async.process_batch
    is_concurrent = consumer.concurrency > 1 and consumer.isolation != "serializable"
    return is_concurrent and not is_overridden and semaphore_for_caller(consumer) is not None


class Dispatcher(Generic[R]):
    """Whoever changes the queue also starts the tasks that have become due, which saves threads a switch for each message."""

    def __init__(self, consumer: AnyStyle[Any], loop: Loop[R], starts: Sequence[Start]) -> None:
        """`starts` has one function for each of the `concurrency` tasks, and each has its own thread."""
        self.consumer, self.loop, self.starts, self.style = consumer, loop, starts, consumer._style
        self.tasks: set[Task] = set()
        self.changed = self.style.event()  # wakes run()
        self.may_have_room = self.style.event()  # wakes wait_for_room()
        # Tasks wait for the workers one after the other. Each wait has a time limit, so waits that ran side by side could
        # let the loop store faster than the workers drain.
        self.backpressure = self.style.lock()
        self.lock = threading.Lock()  # guards all that follows; nobody awaits anything while holding it
        self.queue: Queue[Queued, R] = Queue(LIMITS)
        self.shares: set[Share] = set()  # one for each running task
        # A heap. A share gets the first free thread, because Django opens a connection for each thread that is used.
        self.free_slots = list(range(len(starts)))
        self.semaphore, self.most_tasks = consumer._semaphore(), 1
        self.fitting = 0  # how many messages a bulk handler would finish in half its timeout, at its last speed
        self.is_failing = False  # whether a task has met an error, and no message has finished since
        self.taken_at = self.finished_at = self.warned_at = -math.inf

    def add_poll(self, messages: list[Message], receipt: R) -> None:
        consumer, context = self.consumer, copy_context()
        arrivals = [arrival_of(consumer._prepare(it), context) for it in messages]
        semaphore = consumer._semaphore()  # the application can resize or replace the pool
        with self.lock:
            self.semaphore, self.most_tasks = semaphore, min(len(self.starts), semaphore.limit or len(self.starts))
            self.queue.add_poll(arrivals, receipt)
        self.after_change()

    async def wait_for_room(self) -> None:
        """Waits until the loop may read on, or is stopping."""
        while not (self.queue.has_room() or self.loop.is_stopping()):
            await self.style.wait(self.may_have_room, TICK_SECONDS)
            self.may_have_room.clear()

    async def run(self) -> None:
        """Starts the shares that become due with time. After the stop, it returns when the running tasks have ended."""
        try:
            while not self.loop.is_stopping():
                await self.style.wait(self.changed, min(self.start_tasks(), TICK_SECONDS))
                self.changed.clear()
            while shares := self.running_shares():
                for it in shares:
                    it.wake.set()
                await self.style.wait(self.changed, TICK_SECONDS)
                self.changed.clear()
        finally:  # tasks are only left if this one is cancelled, at the shutdown_timeout
            for task in self.tasks.copy():
                task.cancel()

    def running_shares(self) -> list[Share]:
        with self.lock:
            return list(self.shares)

    def after_change(self, ended: Share | None = None) -> None:
        if self.start_tasks(ended) < math.inf or self.loop.is_stopping():
            self.changed.set()

    def start_tasks(self, ended: Share | None = None) -> float:
        """Starts a task for each share that is due. Returns after how many seconds the next one is.

        A task that ends passes its share, so that it needs the lock only once to hand over to the next.
        """
        due = []
        with self.lock:
            if ended:
                self.keep(ended, 0)
                self.shares.remove(ended)
                heappush(self.free_slots, ended.slot)
            while (seconds := self.seconds_until_due()) <= 0:
                due.append(self.take_share())
        for share in due:
            # The task gets a copy of the context in which it is started. Only one thread at a time can be in a context.
            task = share.entries[0].message.context.copy().run(self.starts[share.slot], self.run_task(share))
            self.tasks.add(task)
            task.add_done_callback(self.tasks.discard)
        return seconds

    def seconds_until_due(self) -> float:
        """Returns how long the next share must wait. An outage thus costs one try a second, however many keys wait."""
        queue, interval = self.queue, 0.0
        if not queue.ready or len(self.shares) >= self.most_tasks or self.loop.is_stopping():
            return math.inf
        if self.is_failing:
            interval = REPEAT_SECONDS
        elif self.consumer._is_bulk() and queue.taken:
            is_long = queue.can_fill(min(BULK_MESSAGES_PER_TASK, self.consumer.batch_size))
            interval = 0 if is_long else LIST_INTERVAL_SECONDS
        return self.taken_at + interval - time.monotonic()

    def take_share(self) -> Share:
        """Spreads the unfinished messages over the tasks, but does not make a list shorter than its default for that."""
        consumer, size = self.consumer, self.consumer._reader_size
        per_task = max(math.ceil(self.queue.unfinished / self.most_tasks), DEFAULT_LIST_SIZE if consumer._is_bulk() else 1)
        most = size.messages()
        if consumer._is_bulk() and consumer.timeout:  # a list that outlasts it runs twice
            most = min(most, max(self.fitting, BULK_MESSAGES_PER_TASK, math.ceil(most / self.most_tasks)))
        entries = self.queue.take(share_size(consumer, size, per_task), most)
        batches = lists_or_batches(consumer, size, (it.message.job for it in entries), consumer._deliver)
        self.shares.add(share := Share(entries, batches, self.style.event(), heappop(self.free_slots)))
        self.keep(share, len(batches.next_group()) or 1)
        self.taken_at = time.monotonic()
        return share

    def keep(self, share: Share, count: int) -> None:
        """Gives back all but the first messages of the share. The caller holds the lock."""
        while len(share.entries) > count:
            self.queue.give_back(entry := share.entries.pop())
            entry.message.job.forget_lists()
        while len(share.batches.todo) > count:
            share.batches.todo.pop()

    async def run_task(self, share: Share) -> None:
        try:
            try:
                await self.run_share(share)
            except Exception as error:
                await (self.pause_after_refusal if is_without_connection(error) else self.pause_after_failure)(share, error)
        except BaseException as error:  # if SystemExit escaped from a task, it would end the event loop
            self.loop.fail(error)
        finally:
            self.after_change(ended=share)

    async def run_share(self, share: Share) -> None:
        """Runs one transaction, or all parts of a failed list.

        It also goes on after a SystemExit in a batch. The message that has raised it must run by itself before the process
        ends, because only that records a failure. Otherwise the message would end each new process too.
        """
        consumer, batches = self.consumer, share.batches
        caller = Caller(self.semaphore, consumer, self.style, may_skip=False)
        on_begin.set(share.note_begin)  # each task has a context of its own
        try:
            while batches.todo:
                with caller.new_permit() as permit:
                    if not await caller.acquire(permit, share.wake, lambda: not self.loop.is_stopping()):
                        return
                    start = time.perf_counter()
                    outcomes = [it for _, it in await caller.run(permit, batches.step())]
                if consumer.timeout:
                    speed = outcomes.count("processed") / max(time.perf_counter() - start, 0.001)  # tests freeze clocks
                    self.fitting = int(speed * consumer.timeout.total_seconds() / 2)
                await self.finish(share, outcomes)
                share.is_in_transaction = False
                if not (batches.exit or (consumer._is_bulk() and batches.is_searching())):
                    return
                self.after_change()
        finally:
            share.is_in_transaction = False
            if batches.exit:
                raise batches.exit

    async def finish(self, share: Share, outcomes: list[Outcome]) -> None:
        """Finishes the first messages of the share.

        Before that, it lets busy workers catch up with those that were stored (W31). The next messages of their keys wait
        meanwhile, and the others go on.
        """
        if not outcomes:
            return
        if "not_taken" in outcomes:
            contexts = [it.message.job.message.context for it in share.entries]
            for workers in self.consumer._works.copy():
                workers.ask_for_fresh_poll(contexts)
            async with self.backpressure:
                await self.consumer._tell_workers(outcomes)
        else:
            await self.consumer._tell_workers(outcomes)
        with self.lock:
            for it in share.entries[: len(outcomes)]:
                self.queue.finish(it)
            del share.entries[: len(outcomes)]
            self.is_failing, self.finished_at = False, time.monotonic()
            for receipt in self.queue.acknowledge():  # under the lock, so that the offsets are stored in order
                self.loop.acknowledge(receipt)
            if not self.may_have_room.is_set() and self.queue.has_room():
                self.may_have_room.set()

    async def pause_after_failure(self, share: Share, error: Exception) -> None:
        """The share's first message waits here, so that another key gets the next try.

        If that succeeds, the error has concerned only this message, and the others go on.
        """
        with self.lock:
            self.is_failing = True
            self.keep(share, 1)
        self.warn_once_a_second(error)
        await self.pause()

    async def pause_after_refusal(self, share: Share, error: Exception) -> None:
        """The task has got no connection. That is no outage if other tasks finish messages, or are in a transaction."""
        with self.lock:
            refused_at = time.monotonic()
            self.keep(share, 0)
        await self.pause()
        with self.lock:
            if self.finished_at >= refused_at or any(it.is_in_transaction for it in self.shares) or self.loop.is_stopping():
                return
            self.is_failing = True
        self.warn_once_a_second(error)

    async def pause(self) -> None:
        self.after_change()
        self.style.close_connections()  # Django would keep one that has broken
        await self.style.wait(self.loop.stopping, REPEAT_SECONDS)

    def warn_once_a_second(self, error: Exception) -> None:
        with self.lock:
            if (now := time.monotonic()) < self.warned_at + REPEAT_SECONDS:
                return
            self.warned_at = now
        self.loop.warn_of_repeat(error)


def arrival_of(job: Job, context: Context) -> Arrival[Queued]:
    job.has_other_tasks = True
    size = sum(len(it) for it in job.arguments.values() if isinstance(it, bytes | str))
    return Arrival(Queued(job, context), job.order_keys(), size)
