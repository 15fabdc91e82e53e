"""AsyncConsumer."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from psycopg import AsyncConnection
from pytest import raises
from sequential_inbox import AsyncConsumer, Message, Permanent

import stacks
from support import BOOK, NEVER, PATIENCE, check_basics, fail_once, last_error, ledger, until, value


@contextmanager
def started(name: str, handle: Any, **options: Any) -> Iterator[tuple[asyncio.Runner, AsyncConsumer]]:
    with stacks.started("async_pool") as stack:
        assert stack.runner
        yield stack.runner, stack.consumer(name, handle, **options)


def test_duplicate_failure_and_early_message() -> None:
    async def handle(db: AsyncConnection, message: Message) -> None:
        await db.execute(BOOK, [message.id])
        fail_once(message)
        if message.id == "two":
            stop.set()

    stop = asyncio.Event()
    with started("steps", handle) as (runner, consumer):
        check_basics(lambda it: runner.run(consumer.process(it)), lambda: runner.run(consumer.work(1, stop)))


def test_a_handler_that_awaits_nothing_is_never_a_success() -> None:
    with started("plain", lambda *_: None) as (runner, consumer):
        assert runner.run(consumer.process(Message("m"))) == "retry" and "must be async" in last_error()


def test_a_task_group_does_not_hide_a_permanent_error() -> None:
    async def refuse() -> None:
        raise Permanent

    async def handle(db: AsyncConnection, message: Message) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(db.execute("SELECT"))
            tasks.create_task(refuse())

    with started("plain", handle) as (runner, consumer):
        assert runner.run(consumer.process(Message("m"))) == "dead_letter"


def test_a_cancelled_process_leaves_no_trace() -> None:
    async def check(consumer: AsyncConsumer) -> None:
        has_booked, has_ended = asyncio.Event(), asyncio.Event()

        async def handle(db: AsyncConnection, message: Message) -> None:
            try:
                await db.execute(BOOK, [message.id])
                has_booked.set()
                await asyncio.Event().wait()
            finally:
                has_ended.set()

        consumer.handle = handle
        task = asyncio.create_task(consumer.process(Message("m")))
        await has_booked.wait()
        task.cancel()
        with raises(asyncio.CancelledError):
            await task
        await has_ended.wait()

    for timeout in None, NEVER:
        with started("plain", print, timeout=timeout) as (runner, consumer):
            runner.run(check(consumer))
        assert ledger() == [] and value("SELECT count(*) FROM inbox.inbox_lookup('plain', 'm')") == 0


def test_a_cancelled_work_lets_its_handlers_finish() -> None:
    async def check(consumer: AsyncConsumer) -> None:
        async def handle(db: AsyncConnection, message: Message) -> None:
            work.cancel()
            await db.execute(BOOK, [message.id])

        consumer.handle = handle
        await consumer.put(Message("m"))
        work = asyncio.create_task(consumer.work(1))
        with raises(asyncio.CancelledError):
            await work
        assert ledger() == ["m"]

    with started("plain", print) as (runner, consumer):
        runner.run(check(consumer))


def test_put_wakes_workers_that_would_not_poll_again() -> None:
    async def check(consumer: AsyncConsumer) -> None:
        async def handle(db: AsyncConnection, message: Message) -> None:
            stop.set()

        consumer.handle, stop = handle, asyncio.Event()
        work = asyncio.create_task(consumer.work(1, stop))
        await asyncio.to_thread(until, lambda: consumer.pool.get_stats().get("requests_num"))
        await consumer.put(Message("m"))  # the first poll has had the only connection before it
        await asyncio.wait_for(work, PATIENCE)

    never = patch("sequential_inbox._workers.workers.FIRST_PAUSE_SECONDS", NEVER.total_seconds())
    with started("plain", print, poll_interval=NEVER) as (runner, consumer), never:
        runner.run(check(consumer))


def test_a_blocked_event_loop_misses_no_deadline() -> None:
    """The loop is blocked for twice the deadline, while the next answer is on its way."""

    async def handle(db: AsyncConnection, message: Message) -> None:
        await db.execute(BOOK, [message.id])
        asyncio.get_running_loop().call_soon(time.sleep, 6)

    prompt = patch("sequential_inbox._inbox.deadline.PROMPT_SECONDS", 3)
    with started("plain", handle) as (runner, consumer), prompt:
        assert runner.run(consumer.process(Message("m"))) == "processed"
