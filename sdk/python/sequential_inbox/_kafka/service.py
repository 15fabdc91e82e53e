"""Runs the broker's loop beside the workers. When one of them ends, it stops the other."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import nullcontext
from functools import partial
from typing import Any, TypeVar

from .._consumers import Async, Blocking
from .._deadline import PROMPT_SECONDS
from .._errors import kind_and_stack
from .._handler import Cancelled, WorkerState, current_worker
from .._message import Message
from .._policy import DEFAULT_LIST_SIZE, Policy
from .._processor import requested_delay
from .._signals import stop_for_work
from .._styles import Event, Start, Style, Task, Threads, join
from .._workers import TICK_SECONDS
from .advice import advice_for
from .client import Client
from .identity import Identify, identified, place
from .watch import Watch

T = TypeVar("T")

SMALLEST_POLL = 100
REPEAT_SECONDS = 1

log = logging.getLogger("sequential_inbox")


class Service:
    """One call of consume(). It leaves all else to other threads or tasks, so that nothing delays the shutdown_timeout."""

    start_in_thread: Start  # that of the client

    def __init__(self, consumer: Blocking[Any] | Async[Any], client: Client, identify: Identify | None) -> None:
        self.consumer, self.client, self.identify = consumer, client, identify
        self.style: Style = consumer._style
        self.is_async = isinstance(consumer, Async)
        self.reader = WorkerState(consumer, can_be_cancelled=consumer.shutdown_timeout is not None, is_reader=True)
        self.watch = Watch(consumer)
        self.stopping = self.style.event()
        self.errors: list[BaseException] = []
        self.logged_kinds: set[str] = set()

    async def run(self, given: Event | None) -> None:
        with (
            stop_for_work() if given is None else nullcontext(given) as stop,
            self.watch.running() if self.identify else nullcontext(),
            Threads().workers(1) as self.start_in_thread,
            self.style.workers(2) as start,
        ):
            try:
                await self.call_client(self.client.subscribe())
                await self.run_both(start, stop)
            finally:
                await self.leave_group()
        if self.errors:
            raise self.errors[0]

    async def run_both(self, start: Start, stop: Event) -> None:
        reading, working = start(self.guard(self.receive)), start(self.guard(self.work))
        try:
            while not (stop.is_set() or self.stopping.is_set()):  # `stop` may be of the other style
                await self.style.wait(self.stopping, TICK_SECONDS)
        finally:  # also after Ctrl-C, or if our own task is cancelled
            self.stopping.set()
            try:
                await self.end_reader(reading)
                await join(self.style, working, math.inf)  # they obey the shutdown_timeout themselves
            finally:
                self.reader.cancel()
                reading.cancel()
                working.cancel()

    async def end_reader(self, reading: Task) -> None:
        timeout = self.consumer.shutdown_timeout
        await join(self.style, reading, math.inf if timeout is None else timeout.total_seconds())
        if reading.done():
            return
        self.reader.cancel()
        log.info("%s: the shutdown_timeout has passed, and Kafka redelivers an unfinished poll", self.consumer.name)
        # Only cancelled handlers are worth waiting for. The rest of the poll may be waiting for a connection.
        for _ in range(round(PROMPT_SECONDS / TICK_SECONDS)):
            if not self.reader.transactions:
                break
            await self.style.wait(self.style.event(), TICK_SECONDS)
        reading.cancel()

    async def leave_group(self) -> None:
        """Without a broker, that would take the group's session timeout."""
        await join(self.style, closing := self.start_client(self.client.close()), PROMPT_SECONDS)
        if closing.done():
            closing.result()
        else:
            log.warning("%s: Kafka has not answered in time, and will redeliver the last records", self.consumer.name)

    async def guard(self, part: Callable[[], Awaitable[None]]) -> None:
        try:
            await part()
        except BaseException as error:  # if SystemExit escaped from a task, it would end the event loop
            if not (isinstance(error, Cancelled) or self.style.is_cancellation(error)):
                self.errors.append(error)
        finally:
            self.stopping.set()

    async def work(self) -> None:
        await self.style.call(self.consumer.work, self.consumer.concurrency, self.stopping)

    async def receive(self) -> None:
        current_worker.set(self.reader)  # each task has a context of its own
        size = poll_size(self.consumer)
        while not self.stopping.is_set():
            if messages := await self.call_client(self.client.poll(size)):
                await self.deliver(messages)
                await self.call_client(self.client.acknowledge())

    async def deliver(self, messages: list[Message]) -> None:
        if self.identify:
            messages = [await self.identified(it, self.identify) for it in messages]
        for it in messages:
            if not it.id and "identity_error" not in (it.headers or {}):
                log.warning("%s: the record %s has no id: check its header `id`, or identify", self.consumer.name, place(it))
        await self.repeat("the records", partial(self.style.call, self.consumer.process_batch, messages), is_inbox_call=True)

    async def identified(self, message: Message, identify: Identify) -> Message:
        async def attempt() -> Message:
            call = identified(self.consumer.name, message, identify, self.is_async, self.logged_kinds)
            return await self.watch.during(place(message), call)

        return await self.repeat(f"identify for the record {place(message)}", attempt, is_inbox_call=False)

    async def repeat(self, subject: str, attempt: Callable[[], Awaitable[T]], *, is_inbox_call: bool) -> T:
        """Raises Cancelled if the stop comes before a success."""
        while not self.reader.is_cancelled:
            try:
                return await attempt()
            except Exception as error:
                kind, stack = kind_and_stack(error)
                advice = advice_for(kind) if is_inbox_call else ""
                log.warning("%s: %s will be repeated after %s%s\n%s", self.consumer.name, subject, kind, advice, stack)
                delay = requested_delay(error)
            self.style.close_connections()  # Django would keep one that has broken in `identify`
            await self.style.wait(self.stopping, delay.total_seconds() if delay else REPEAT_SECONDS)
            if self.stopping.is_set():
                break
        raise Cancelled

    async def call_client(self, call: Coroutine[Any, Any, T]) -> T:
        """Once the reader is cancelled, the client's thread may have ended."""
        if self.reader.is_cancelled:
            call.close()
            raise Cancelled
        await self.reader.join(self.style, task := self.start_client(call), math.inf)
        if not task.done():
            raise Cancelled
        result: T = task.result()
        return result

    def start_client(self, call: Coroutine[Any, Any, object]) -> Task:
        task: Any = self.start_in_thread(call)
        return asyncio.wrap_future(task) if self.is_async else task


def poll_size(policy: Policy[Any]) -> int:
    """A poll fills a list, or a batch for each connection."""
    has_batches = policy.batch_size > 1 and not policy._is_bulk()
    for_all_connections = min(policy.batch_size * policy.concurrency, DEFAULT_LIST_SIZE) if has_batches else 0
    return max(SMALLEST_POLL, for_all_connections, policy.batch_size)
