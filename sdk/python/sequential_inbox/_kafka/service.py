"""Starts and ends the parts of one call of consume(): the reader, the workers, and what keeps their offsets.

When one of them ends, it stops the others.
"""

import logging
import math
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from typing import Any

from .._consumer import Async, Blocking, overrides, parts_of
from .._inbox.deadline import PROMPT_SECONDS
from .._inbox.message import Message
from .._processing.cancellation import current_worker
from .._scheduler.concurrency import semaphore_for_caller
from .._styles.style import Event, Start, Task, join
from .._styles.threads import Threads, has_greenlets
from .._workers.signals import stop_for_work
from .._workers.workers import TICK_SECONDS
from .backlog import Backlog, slots
from .client import Client
from .client_thread import ClientThread
from .ending import Ending
from .identify import Identify
from .messages import Messages
from .notes import LAST_NOTE_SECONDS, Notes
from .reader import Reader
from .repeats import repeat
from .starts import Starts
from .stored import Stored
from .watch import Watch

type AnyConsumer = Blocking[Any] | Async[Any]

log = logging.getLogger("sequential_inbox")


async def serve(
    consumer: AnyConsumer, client: Client, identify: Identify | None, given: Event | None, finish_on_stop: bool
) -> None:
    parts = parts_of(consumer)
    watch = Watch(parts.policy, parts.stall_checks)
    with (
        stop_for_work() if given is None else nullcontext(given) as stop,
        watch.running() if identify else nullcontext(),
        Threads().workers(1) as start_in_thread,
    ):
        ending = Ending(parts.policy, parts.style, stop, finish_on_stop)
        messages = Messages(consumer.name, identify, isinstance(consumer, Async), watch, ending.reader)
        await Service(consumer, client, ClientThread(start_in_thread, parts.style, ending.reader), messages, ending).run()


class Service:
    """The caller's thread or task only waits for the stop.

    All work happens in other threads or tasks, so that nothing that hangs can delay the shutdown_timeout.
    """

    def __init__(self, consumer: AnyConsumer, client: Client, thread: ClientThread, messages: Messages, ending: Ending) -> None:
        self.consumer, self.client, self.thread, self.messages, self.ending = consumer, client, thread, messages, ending
        self.parts = parts = parts_of(consumer)
        self.policy, self.style = parts.policy, parts.style
        self.starts = Starts(parts.processor, ending, str(client.settings.get("group.id")))
        self.notes = Notes(parts.inbox, parts.style, client.offsets, self.starts.has_started)
        self.stored = Stored(parts.processor, self.process, ending.is_aborted)

    async def run(self) -> None:
        with self.answering_probes(), self.style.workers(4) as start:
            try:
                await self.thread.run(self.client.subscribe())
                await self.run_parts(start)
            finally:
                self.log_unfinished(self.client.offsets.unfinished)
                await self.leave_group()
        if self.ending.errors:
            raise self.ending.errors[0]

    @contextmanager
    def answering_probes(self) -> Iterator[None]:
        self.parts.ready_checks.add(self.is_ready)
        try:
            yield
        finally:
            self.parts.ready_checks.remove(self.is_ready)

    def is_ready(self) -> bool:
        return self.client.membership.is_member() and not (self.starts.is_repeating or self.ending.is_stopping())

    async def run_parts(self, start: Start) -> None:
        ending = self.ending
        working = start(ending.guard(self.work))
        reading = start(ending.guard(partial(self.receive, working)))
        tending, noting = start(ending.guard(self.tend_client)), start(self.notes.run())
        try:
            while not ending.is_stopping():  # we cannot wait for `stop`, which may be of the other style
                await self.style.wait(ending.stopping, TICK_SECONDS)
        finally:  # also after Ctrl-C, or if our own task is cancelled
            ending.stopping.set()
            try:
                await self.end_reader(reading)
                self.notes.ended.set()
                await join(self.style, working, math.inf)  # work() obeys the shutdown_timeout itself
                if self.stored.leased:
                    await join(self.style, start(self.stored.give_back()), PROMPT_SECONDS)
                await join(self.style, noting, LAST_NOTE_SECONDS)
            finally:
                ending.cancel()
                self.notes.ended.set()
                for it in reading, working, tending, noting:
                    it.cancel()

    async def end_reader(self, reading: Task) -> None:
        """Waits for the reader's running handlers, and cancels them at the shutdown_timeout."""
        timeout = self.policy.shutdown_timeout
        await join(self.style, reading, math.inf if timeout is None else timeout.total_seconds())
        if reading.done():
            return
        self.ending.cancel()
        log.info("%s: the shutdown_timeout has passed, and the unfinished messages will run again", self.policy.name)
        # Wait only until the cancelled handlers' transactions have ended. Other tasks may be waiting for a connection.
        for _ in range(round(PROMPT_SECONDS / TICK_SECONDS)):
            if not self.ending.reader.transactions:
                break
            await self.style.wait(self.style.event(), TICK_SECONDS)
        reading.cancel()

    async def leave_group(self) -> None:
        """Commits the stored offsets, and closes the client.

        Without a broker, that takes the group's session timeout, so this waits only 10 seconds.
        """
        await join(self.style, closing := self.thread.start(self.client.close()), PROMPT_SECONDS)
        if closing.done():
            closing.result()
        else:
            log.warning("%s: Kafka has not answered in time, and will redeliver the last records", self.policy.name)

    def log_unfinished(self, count: int) -> None:
        name, finish_on_stop = self.policy.name, self.ending.finish_on_stop
        if count and finish_on_stop:
            log.warning("%s: finish_on_stop could not finish all records, and leaves some to Kafka: %d", name, count)
        elif count:
            log.info("%s: records that were read but not finished are left to Kafka: %d", name, count)
        if finish_on_stop and self.starts.has_stored and not self.stored.is_finished:
            log.warning("%s: finish_on_stop could not finish the stored records, and leaves them to the next run", name)

    async def work(self) -> None:
        await self.style.call(self.consumer.work, self.policy.concurrency, self.ending.stopping)

    async def tend_client(self) -> None:
        """Hands the offsets over at intervals, because a switch to the client's thread would slow each message down."""
        while True:
            await self.style.wait(self.style.event(), TICK_SECONDS)
            await self.thread.run(self.client.tend())

    async def receive(self, working: Task) -> None:
        current_worker.set(self.ending.reader)  # each task has a context of its own
        if not self.can_read_on():
            return await self.read(None, working)
        with self.style.workers(1) as start, slots(self.style, self.policy.concurrency) as starts:
            backlog = Backlog(self.parts.scheduler, self.client.offsets, self.ending, starts)
            reading = start(self.ending.guard(partial(self.read, backlog, working)))
            try:
                await backlog.run()
                await join(self.style, reading, math.inf)
            finally:
                reading.cancel()

    def can_read_on(self) -> bool:
        """Returns false if the loop must pass each poll to process_batch().

        Without `concurrency`, and at SERIALIZABLE, users can rely on the order between keys. A test's transaction has only
        one connection. And whoever has overridden process_batch(), say to set a tenant, must go on seeing each message. If
        gevent has replaced the threads with greenlets, each wait for a record would block all running handlers.
        """
        is_concurrent = self.policy.concurrency > 1 and self.policy.isolation != "serializable"
        needs_polls = overrides(self.consumer, "process_batch") or has_greenlets()
        return is_concurrent and not needs_polls and semaphore_for_caller(self.parts.processor) is not None

    async def read(self, backlog: Backlog | None, working: Task) -> None:
        """Reads until the stop. If the loop promises to finish what it has read, that includes the suspects it has stored."""
        ending = self.ending
        reader = Reader(self.policy, self.client, self.thread, self.messages, self.starts, ending, self.process_batch, backlog)
        await reader.run()
        while self.client.offsets.unfinished and not ending.is_halting():  # only with finish_on_stop
            await self.style.wait(ending.halting, TICK_SECONDS)
        if self.starts.has_stored and (ending.finish_on_stop or not backlog) and not ending.is_aborted():
            await ending.reader.join(self.style, working, math.inf)
            # Without the option, this may be a service, whose stop must not wait for a backlog of other messages.
            most = math.inf if ending.finish_on_stop else self.starts.left_to_workers
            await repeat(ending, partial(self.stored.finish, most))
        ending.halting.set()

    async def process(self, message: Message) -> object:
        if overrides(self.consumer, "process"):
            return await self.style.call(self.consumer.process, message)
        return await self.parts.scheduler.process(message)

    async def process_batch(self, messages: list[Message]) -> object:
        if overrides(self.consumer, "process_batch"):
            return await self.style.call(self.consumer.process_batch, messages)
        return await self.parts.scheduler.process_batch(messages)
