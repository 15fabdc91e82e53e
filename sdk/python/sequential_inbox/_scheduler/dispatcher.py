"""Runs the messages of a broker's loop while the loop reads on, so that a slow one holds back only its own key (K1).

The loop adds its records to a queue. The dispatcher starts a task for each *share* that is due: one message, a batch, or a
bulk handler's list. The task runs one transaction, and gives back whatever that has not finished, so that no message waits
behind a slow one of another key. Only the parts of a failed list stay with their task, because a later share would mix
them with other messages.

A task takes its share before it has a permit and a connection, because each of our transactions gets its own connection
from the pool. If it gets none, it gives the share back.

Each message comes with a *ticket*, which means nothing here. The loop gets it back when the message is finished.
"""

import logging
import math
import threading
import time
from collections.abc import Callable, Sequence
from contextvars import copy_context
from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Any, NamedTuple, Protocol

from .._inbox.errors import lacks_sequence, sqlstate
from .._inbox.message import Message, Outcome
from .._inbox.transaction import on_begin
from .._processing.batches import Batches
from .._processing.bulk import BULK_MESSAGES_PER_TASK, lists_or_batches
from .._processing.permits import Caller
from .._processing.policy import DEFAULT_LIST_SIZE, is_bulk
from .._processing.processor import Job
from .._styles.style import Event, Start, Task
from .._workers.workers import TICK_SECONDS
from .caution import Caution, Running
from .concurrency import is_without_connection, share_size
from .queue import Arrival, Entry, Queue
from .scheduler import Scheduler

REPEAT_SECONDS = 1  # the pause after an error
# A bulk handler's short list does not start beside one that is younger than this. Many short lists would only fill the
# CPUs, and would deadlock if they lock rows in no fixed order.
LIST_INTERVAL_SECONDS = 0.02
LISTS_CONFLICT = (
    "%s: lists have conflicted with each other, so fewer run at once for ten minutes: "
    "let the handler lock its rows in sorted order, at READ COMMITTED"
)

log = logging.getLogger("sequential_inbox")


class Loop(Protocol):
    """What the dispatcher needs from the broker's loop. Any task can call these methods, so none of them may wait."""

    halting: Event  # no further transaction may start

    def is_halting(self) -> bool:
        """Can be true a moment before `halting` is set."""

    def is_stopping(self) -> bool:
        """Returns whether the loop reads no more."""

    def note_finished(self, tickets: list[Any], is_newest: bool) -> None:
        """The inbox has these messages. `is_newest` says that the first of them is the last one that the loop has added."""

    def warn_of_repeat(self, error: Exception) -> None: ...

    def fail(self, error: BaseException) -> None:
        """Sets `halting`, and raises the error when all has ended."""


class Queued(NamedTuple):
    job: Job
    ticket: object


@dataclass(eq=False)
class Share:
    entries: list[Entry[Queued]]  # the messages that its task has not finished or given back
    batches: Batches  # runs them
    wake: Event  # ends its task's wait for a permit
    slot: int  # the index of the thread that runs its task
    taken_at: float
    running: Running
    has_company: bool  # whether another share has run beside it
    is_in_transaction: bool = False  # not yet while it waits for a connection; and until its messages count as finished

    def note_begin(self) -> None:
        self.is_in_transaction = True


class Dispatcher:
    """Whoever changes the queue also starts the tasks that have become due, which saves threads a switch for each message."""

    def __init__(self, scheduler: Scheduler, loop: Loop, starts: Sequence[Start]) -> None:
        """`starts` has one function for each of the `concurrency` tasks, and each has its own thread."""
        self.scheduler, self.processor, self.policy = scheduler, scheduler.processor, scheduler.policy
        self.loop, self.starts, self.style = loop, starts, self.processor.style
        self.context = copy_context()  # each task gets a copy, whichever task starts it
        self.wakes = [self.style.event() for _ in starts]
        self.tasks: set[Task] = set()
        self.changed = self.style.event()  # wakes run()
        # Tasks wait for the workers one after the other. Each wait has a time limit, so waits that ran side by side could
        # let the loop store faster than the workers drain.
        self.backpressure = self.style.lock()
        self.lock = threading.Lock()  # guards all that follows; nobody awaits anything while holding it
        self.queue: Queue[Queued] = Queue()
        self.caution = Caution()
        self.shares: set[Share] = set()  # one for each running task
        # A heap. A share gets the first free thread, because Django opens a connection for each thread that is used.
        self.free_slots = list(range(len(starts)))
        self.semaphore, self.most_tasks = self.processor.semaphore(), 1
        self.fitting = 0  # how many messages a bulk handler would finish in half its timeout, at its last speed
        self.is_failing = False  # whether an error may concern all messages, and none has finished since
        self.probe: Entry[Queued] | None = None  # the last message that retry_one() has brought back
        self.taken_at = self.finished_at = self.warned_at = self.retry_at = -math.inf

    def add(self, messages: list[Message], tickets: Sequence[object]) -> None:
        processor = self.processor
        arrivals = [arrival_of(processor.prepare(it), ticket) for it, ticket in zip(messages, tickets, strict=True)]
        semaphore = processor.semaphore()  # the application can resize or replace the pool
        with self.lock:
            self.semaphore, self.most_tasks = semaphore, min(len(self.starts), semaphore.limit or len(self.starts))
            self.queue.add(arrivals)
        self.after_change()

    async def run(self, on_tick: Callable[[], None]) -> None:
        """Starts the shares that become due with time. When the loop halts, it returns once the running tasks have ended."""
        try:
            while not self.loop.is_halting():
                on_tick()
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

    def oldest(self) -> Message | None:
        """Returns the unfinished message that was added first."""
        with self.lock:
            entry = self.queue.oldest(it.entries[0] for it in self.shares if it.entries)
        return entry.message.job.message if entry else None

    def running_shares(self) -> list[Share]:
        with self.lock:
            return list(self.shares)

    def after_change(self, ended: Share | None = None) -> None:
        if self.start_tasks(ended) < math.inf or self.loop.is_halting():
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
            self.retry_one()
            while (seconds := self.seconds_until_due()) <= 0:
                due.append(self.take_share())
        for share in due:
            # The task gets a copy of the context in which it is started. Only one thread at a time can be in a context.
            task = self.context.copy().run(self.starts[share.slot], self.run_task(share))
            self.tasks.add(task)
            task.add_done_callback(self.tasks.discard)
        return seconds

    def retry_one(self) -> None:
        """Gives the messages that are set aside one try a second, in turn. In an outage, any other message goes first."""
        queue = self.queue
        if queue.aside and not (self.is_failing and queue.ready) and (now := time.monotonic()) >= self.retry_at:
            self.probe, self.retry_at = queue.bring_back(), now + REPEAT_SECONDS

    def seconds_until_due(self) -> float:
        """Returns how long the next share must wait. An outage thus costs one try a second, however many keys wait."""
        if not self.queue.ready or len(self.shares) >= self.most_tasks or self.loop.is_halting():
            return math.inf
        if self.is_failing:
            return self.taken_at + REPEAT_SECONDS - time.monotonic()
        return self.seconds_until_next_list() if is_bulk(self.policy) and self.queue.taken else 0

    def seconds_until_next_list(self) -> float:
        """Returns how long a list must wait before it starts beside the running ones."""
        queue, batch_size, now = self.queue, self.policy.batch_size, time.monotonic()
        is_long = queue.can_fill(min(BULK_MESSAGES_PER_TASK, self.scheduler.reader_size.messages()))
        due_at = now if is_long else self.taken_at + LIST_INTERVAL_SECONDS
        if self.caution.covers(now):
            running = [it.running for it in self.shares if it.entries]
            due_at = max(due_at, self.caution.next_list_at(running, min(queue.unfinished, batch_size) if is_long else 0))
        return due_at - now

    def take_share(self) -> Share:
        """Spreads the unfinished messages over the tasks, but does not make a list shorter than its default for that."""
        processor, policy, size = self.processor, self.policy, self.scheduler.reader_size
        per_task = max(math.ceil(self.queue.unfinished / self.most_tasks), DEFAULT_LIST_SIZE if is_bulk(policy) else 1)
        most = size.messages()
        if is_bulk(policy) and policy.timeout:  # a list that outlasts it runs twice
            most = min(most, max(self.fitting, BULK_MESSAGES_PER_TASK, math.ceil(most / self.most_tasks)))
        entries = self.queue.take(share_size(policy, size, per_task), most)
        batches = lists_or_batches(processor, size, (it.message.job for it in entries), processor.deliver)
        self.taken_at = time.monotonic()
        slot, has_company = heappop(self.free_slots), bool(self.shares)
        share = Share(entries, batches, self.wakes[slot], slot, self.taken_at, Running(self.taken_at), has_company)
        if len(self.shares) == 1:  # of several, each has company already
            next(iter(self.shares)).has_company = True
        self.shares.add(share)
        self.keep(share, len(batches.next_group()) or 1)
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
                if lacks_sequence(error):
                    self.loop.fail(error)
                elif is_without_connection(error):
                    await self.pause_after_refusal(share, error)
                else:
                    self.set_aside(share, error)
        except BaseException as error:  # if SystemExit escaped from a task, it would end the event loop
            self.loop.fail(error)
        finally:
            self.after_change(ended=share)

    async def run_share(self, share: Share) -> None:
        """Runs one transaction, or all parts of a failed list.

        It also goes on after a SystemExit in a batch. The message that has raised it must run by itself before the process
        ends, because only that records a failure. Otherwise the message would end each new process too.
        """
        policy, batches = self.policy, share.batches
        caller = Caller(self.semaphore, policy, self.style, may_skip=False)
        on_begin.set(share.note_begin)  # each task has a context of its own
        try:
            while batches.todo:
                with caller.new_permit() as permit:
                    if not await caller.acquire(permit, share.wake, lambda: not self.loop.is_halting()):
                        return
                    start, first = time.perf_counter(), batches.todo[0]
                    first.has_conflicted = False
                    outcomes = [it for _, it in await caller.run(permit, batches.step())]
                goes_back_whole = is_bulk(policy) and first.has_conflicted and self.note_conflict(share)
                self.note_speed(share, outcomes, max(time.perf_counter() - start, 0.001))  # tests freeze clocks
                await self.finish(share, outcomes)
                share.is_in_transaction = False
                if not (batches.exit or (is_bulk(policy) and batches.is_searching() and not goes_back_whole)):
                    return
                self.after_change()
        finally:
            share.is_in_transaction = False
            if batches.exit:
                raise batches.exit

    def note_speed(self, share: Share, outcomes: list[Outcome], seconds: float) -> None:
        processed = outcomes.count("processed")
        if timeout := self.policy.timeout:
            self.fitting = int(processed / seconds * timeout.total_seconds() / 2)
        self.caution.note_transaction(share.running, seconds, processed > 0, time.monotonic())

    def note_conflict(self, share: Share) -> bool:
        """Returns whether the list goes back whole, because its parts would conflict with those of other lists again."""
        with self.lock:
            if not share.has_company or self.caution.covers(share.taken_at):
                gives_way = self.caution.must_give_way(share.taken_at, (it.running for it in self.shares if it is not share))
                share.running.has_conflicted = not gives_way
                return gives_way
            is_first = not self.caution.has_begun()
            self.caution.begin(time.monotonic())
        if is_first:
            log.warning(LISTS_CONFLICT, self.policy.name)
        return True

    async def finish(self, share: Share, outcomes: list[Outcome]) -> None:
        """Finishes the first messages of the share.

        Before that, it lets busy workers catch up with those that were stored (W31). The next messages of their keys wait
        meanwhile, and the others go on.
        """
        if not outcomes:
            return
        if "not_taken" in outcomes:
            contexts = [it.message.job.message.context for it in share.entries]
            for workers in self.scheduler.works.copy():
                workers.ask_for_fresh_poll(contexts)
            async with self.backpressure:
                await self.scheduler.tell_workers(outcomes)
        else:
            await self.scheduler.tell_workers(outcomes)
        with self.lock:
            finished = share.entries[: len(outcomes)]
            del share.entries[: len(outcomes)]
            for it in finished:
                self.queue.finish(it)
            if self.is_failing or finished[0] is self.probe:  # the cause of the errors may be gone
                while self.queue.aside:
                    self.queue.bring_back()
            self.is_failing, self.finished_at = False, time.monotonic()
            is_newest = finished[0].number == self.queue.added - 1
        self.loop.note_finished([it.message.ticket for it in finished], is_newest)

    def set_aside(self, share: Share, error: Exception) -> None:
        """Sets the share's first message aside, for which the inbox has raised.

        The other messages are slowed down only if the error is news, and may concern them too. An error of class 22 is
        about this message's values.
        """
        with self.lock:
            self.keep(share, 1)
            entry = share.entries.pop()
            self.is_failing |= not (entry.was_set_aside or (sqlstate(error) or "").startswith("22"))
            entry.message.job.forget_lists()
            entry.message.job.runs_alone = True
            if not self.queue.aside:
                self.retry_at = time.monotonic() + REPEAT_SECONDS
            self.queue.set_aside(entry)
        self.warn_once_a_second(error)
        self.style.close_connections()  # Django would keep one that has broken

    async def pause_after_refusal(self, share: Share, error: Exception) -> None:
        """The task has got no connection. That is no outage if other tasks finish messages, or are in a transaction."""
        with self.lock:
            refused_at, message = time.monotonic(), share.entries[0].message.job.message
            self.keep(share, 0)
        self.after_change()
        self.style.close_connections()
        await self.style.wait(self.loop.halting, REPEAT_SECONDS)
        with self.lock:
            if self.finished_at >= refused_at or any(it.is_in_transaction for it in self.shares) or self.loop.is_halting():
                return
            self.is_failing = True
        span = self.processor.span(message)
        span.fail(error)
        span.end("error")
        self.warn_once_a_second(error)

    def warn_once_a_second(self, error: Exception) -> None:
        with self.lock:
            if (now := time.monotonic()) < self.warned_at + REPEAT_SECONDS:
                return
            self.warned_at = now
        self.loop.warn_of_repeat(error)


def arrival_of(job: Job, ticket: object) -> Arrival[Queued]:
    job.has_other_tasks = True
    size = sum(len(it) for it in job.arguments.values() if isinstance(it, bytes | str))
    return Arrival(Queued(job, ticket), job.order_keys(), size)
