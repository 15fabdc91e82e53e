"""Decides when the next *share* of the queue may start, and which messages it gets (K1). It runs nothing itself.

A share is one message, a batch, or a bulk handler's list. Any thread or task can call the methods of Schedule that have no
leading underscore. None of them waits for more than the lock.
"""

import logging
import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from heapq import heappop, heappush
from typing import NamedTuple

from .._inbox.errors import sqlstate
from .._inbox.message import Message, Outcome
from .._processing.batch_size import BatchSize
from .._processing.batches import Batches
from .._processing.bulk import BULK_MESSAGES_PER_TASK, lists_or_batches
from .._processing.policy import DEFAULT_LIST_SIZE, is_bulk
from .._processing.processor import Job, Processor
from .caution import Caution, Running
from .concurrency import share_size
from .queue import Arrival, Entry, Queue

REPEAT_SECONDS = 1  # the pause after an error
# A bulk handler's short list does not start beside one that is younger than this. Many short lists would only fill the
# CPUs, and would deadlock if they lock rows in no fixed order.
LIST_INTERVAL_SECONDS = 0.02
LISTS_CONFLICT = (
    "%s: lists have conflicted with each other, so fewer run at once for ten minutes: "
    "let the handler lock its rows in sorted order, at READ COMMITTED"
)

log = logging.getLogger("sequential_inbox")


class Queued(NamedTuple):
    job: Job
    ticket: object


@dataclass(eq=False)
class Share:
    entries: list[Entry[Queued]]  # the messages that its task has not finished or given back
    batches: Batches  # runs them
    slot: int  # the index of the thread that runs its task
    taken_at: float
    running: Running
    has_company: bool  # whether another share has run beside it
    is_in_transaction: bool = False  # not yet while it waits for a connection; and until its messages count as finished

    def note_begin(self) -> None:
        self.is_in_transaction = True


class Schedule:
    def __init__(self, processor: Processor, size: BatchSize, slots: int, is_halting: Callable[[], bool]) -> None:
        self.processor, self.policy, self.size = processor, processor.policy, size
        self.slots, self.is_halting = slots, is_halting
        self.lock = threading.Lock()  # guards all that follows
        self.queue: Queue[Queued] = Queue()
        self.caution = Caution()
        self.shares: set[Share] = set()  # one for each running task
        # A heap. A share gets the first free thread, because Django opens a connection for each thread that is used.
        self.free_slots = list(range(slots))
        self.semaphore, self.most_tasks = processor.semaphore(), 1
        self.fitting = 0  # how many messages a bulk handler would finish in half its timeout, at its last speed
        self.is_failing = False  # whether an error may concern all messages, and none has finished since
        self.probe: Entry[Queued] | None = None  # the last message that _retry_one() has brought back
        self.taken_at = self.finished_at = self.warned_at = self.retry_at = -math.inf

    def add(self, messages: list[Queued]) -> None:
        arrivals = [Arrival(it, it.job.order_keys(), bytes_of(it.job)) for it in messages]
        semaphore = self.processor.semaphore()  # the application can resize or replace the pool
        with self.lock:
            self.semaphore, self.most_tasks = semaphore, min(self.slots, semaphore.limit or self.slots)
            self.queue.add(arrivals)

    def oldest(self) -> Message | None:
        """Returns the unfinished message that was added first."""
        with self.lock:
            entry = self.queue.oldest(it.entries[0] for it in self.shares if it.entries)
        return entry.message.job.message if entry else None

    def running_shares(self) -> list[Share]:
        with self.lock:
            return list(self.shares)

    def take_due(self, ended: Share | None) -> tuple[list[Share], float]:
        """Returns the shares that are due, and after how many seconds the next one is.

        A task that ends passes its share, so that it needs the lock only once to hand over to the next.
        """
        due = []
        with self.lock:
            if ended:
                self._keep(ended, 0)
                self.shares.remove(ended)
                heappush(self.free_slots, ended.slot)
            self._retry_one()
            while (seconds := self._seconds_until_due()) <= 0:
                due.append(self._take_share())
        return due, seconds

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

    def finish(self, share: Share, count: int) -> tuple[list[object], bool]:
        """Finishes the share's first messages. Returns their tickets, and whether the first is the last one that was added."""
        with self.lock:
            finished = share.entries[:count]
            del share.entries[:count]
            for it in finished:
                self.queue.finish(it)
            if self.is_failing or finished[0] is self.probe:  # the cause of the errors may be gone
                while self.queue.aside:
                    self.queue.bring_back()
            self.is_failing, self.finished_at = False, time.monotonic()
            return [it.message.ticket for it in finished], finished[0].number == self.queue.added - 1

    def set_aside(self, share: Share, error: Exception) -> None:
        """Sets the share's first message aside, for which the inbox has raised.

        The other messages are slowed down only if the error is news, and may concern them too. An error of class 22 is
        about this message's values.
        """
        with self.lock:
            self._keep(share, 1)
            entry = share.entries.pop()
            self.is_failing |= not (entry.was_set_aside or (sqlstate(error) or "").startswith("22"))
            entry.message.job.forget_lists()
            entry.message.job.runs_alone = True
            if not self.queue.aside:
                self.retry_at = time.monotonic() + REPEAT_SECONDS
            self.queue.set_aside(entry)

    def give_back(self, share: Share) -> float:
        """Takes back the messages of a task that has got no connection. Returns the time, for confirm_outage()."""
        with self.lock:
            self._keep(share, 0)
            return time.monotonic()

    def confirm_outage(self, refused_at: float) -> bool:
        """A refused connection is no outage if other tasks have finished messages since, or are in a transaction."""
        with self.lock:
            if self.finished_at >= refused_at or any(it.is_in_transaction for it in self.shares) or self.is_halting():
                return False
            self.is_failing = True
            return True

    def is_warning_due(self) -> bool:
        """Is true at most once a second."""
        with self.lock:
            if (now := time.monotonic()) < self.warned_at + REPEAT_SECONDS:
                return False
            self.warned_at = now
            return True

    def _retry_one(self) -> None:
        """Gives the messages that are set aside one try a second, in turn. In an outage, any other message goes first."""
        queue = self.queue
        if queue.aside and not (self.is_failing and queue.ready) and (now := time.monotonic()) >= self.retry_at:
            self.probe, self.retry_at = queue.bring_back(), now + REPEAT_SECONDS

    def _seconds_until_due(self) -> float:
        """Returns how long the next share must wait. An outage thus costs one try a second, however many keys wait."""
        if not self.queue.ready or len(self.shares) >= self.most_tasks or self.is_halting():
            return math.inf
        if self.is_failing:
            return self.taken_at + REPEAT_SECONDS - time.monotonic()
        return self._seconds_until_next_list() if is_bulk(self.policy) and self.queue.taken else 0

    def _seconds_until_next_list(self) -> float:
        """Returns how long a list must wait before it starts beside the running ones."""
        queue, batch_size, now = self.queue, self.policy.batch_size, time.monotonic()
        is_long = queue.can_fill(min(BULK_MESSAGES_PER_TASK, self.size.messages()))
        due_at = now if is_long else self.taken_at + LIST_INTERVAL_SECONDS
        if self.caution.covers(now):
            running = [it.running for it in self.shares if it.entries]
            due_at = max(due_at, self.caution.next_list_at(running, min(queue.unfinished, batch_size) if is_long else 0))
        return due_at - now

    def _take_share(self) -> Share:
        """Spreads the unfinished messages over the tasks, but does not make a list shorter than its default for that."""
        policy, size = self.policy, self.size
        per_task = max(math.ceil(self.queue.unfinished / self.most_tasks), DEFAULT_LIST_SIZE if is_bulk(policy) else 1)
        most = size.messages()
        if is_bulk(policy) and policy.timeout:  # a list that outlasts it runs twice
            most = min(most, max(self.fitting, BULK_MESSAGES_PER_TASK, math.ceil(most / self.most_tasks)))
        entries = self.queue.take(share_size(policy, size, per_task), most)
        batches = lists_or_batches(self.processor, size, (it.message.job for it in entries), self.processor.deliver)
        self.taken_at = time.monotonic()
        share = Share(entries, batches, heappop(self.free_slots), self.taken_at, Running(self.taken_at), bool(self.shares))
        if len(self.shares) == 1:  # of several, each has company already
            next(iter(self.shares)).has_company = True
        self.shares.add(share)
        self._keep(share, len(batches.next_group()) or 1)
        return share

    def _keep(self, share: Share, count: int) -> None:
        """Gives back all but the first messages of the share."""
        while len(share.entries) > count:
            self.queue.give_back(entry := share.entries.pop())
            entry.message.job.forget_lists()
        while len(share.batches.todo) > count:
            share.batches.todo.pop()


def bytes_of(job: Job) -> int:
    return sum(len(it) for it in job.arguments.values() if isinstance(it, bytes | str))
