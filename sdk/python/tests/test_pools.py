"""The semaphore of a pool, and tasks that get no connection. The tests hold permits themselves, as a busy consumer would."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from pytest import mark, raises
from sequential_inbox import Message
from sequential_inbox._processing.permits import Caller, NoPermit, Permit, Semaphore
from sequential_inbox._processing.policy import Policy
from sequential_inbox._styles.threads import Threads, finish

from stacks import NAMES, settled, started
from support import NEVER, PATIENCE, ledger, messages, stored, until, value

LIMIT = timedelta(seconds=PATIENCE)
STRANGER = Policy("stranger", print, lease=NEVER)


def test_permits_are_granted_in_order() -> None:
    (semaphore := Semaphore()).fit(3)
    first, second, abandoned, fourth = (Permit(semaphore, STRANGER) for _ in range(4))
    abandoned.release()
    assert semaphore.granted() == [first, second]
    first.release()
    assert not Permit(semaphore, STRANGER).is_granted() and semaphore.granted() == [second, fourth]


def test_a_worker_beyond_the_limit_holds_up_no_task_and_keeps_its_place() -> None:
    (semaphore := Semaphore()).fit(3)
    busy, waiting, task, _ = (Permit(semaphore, STRANGER, is_for_worker=it) for it in (True, True, False, False))
    assert semaphore.granted() == [busy, task]
    busy.release()
    assert semaphore.granted() == [waiting, task]


@mark.parametrize(("holder", "is_for_worker", "outage_at", "end"), [
    ("other", False, None, ("skips", 55)),
    ("own", True, None, ("skips", 55)),
    ("own", False, None, ("is granted", 1000)),
    ("own", False, 2, ("raises", 10)),
    ("other", False, 20, ("raises", 20)),
])
def test_what_ends_the_wait(holder: str, is_for_worker: bool, outage_at: int | None, end: tuple[str, int]) -> None:
    """The only permit is held for 1,000 seconds, with a lease of 45. Each wait moves the clock by one second."""
    clock: SimpleNamespace = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    (semaphore := Semaphore()).fit(2)
    busy = Permit(semaphore, Policy(holder, print, lease=timedelta(seconds=45)), is_for_worker)

    async def wait(event: threading.Event, seconds: float) -> None:
        clock.now += 1
        if clock.now == outage_at:
            semaphore.outage_at = clock.now
        if clock.now == 1000:
            busy.release()

    with patch("sequential_inbox._processing.permits.time", clock), patch.object(style := Threads(), "wait", wait):
        caller = Caller(semaphore, Policy("own", print), style, may_skip=True)
        try:
            finish(caller.acquire(permit := caller.new_permit(), style.event()))
            result = "skips" if permit.has_skipped() else "is granted"
        except NoPermit:
            result = "raises"
    assert (result, clock.now) == end


@mark.parametrize("name", [it for it in NAMES if it != "django"])
def test_a_small_pool_keeps_a_connection_for_a_handler_that_puts(name: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        tasks.add(asyncio.current_task() if stack.runner else threading.current_thread())
        await stack.until(lambda: len(tasks) >= 2)
        await settled(stack.consumer("next", handle).put(message))

    tasks: set[object] = set()
    with started(name, 3) as stack:
        assert stack.run(stack.consumer("plain", handle, concurrency=16).process_batch(messages())) == ["processed"] * 4
    assert len(tasks) == 2


@mark.parametrize("name", ["pool", "async_pool"])
@mark.parametrize("contexts", ["a", "ab"])
def test_a_small_pool_keeps_the_connections_of_the_workers(name: str, contexts: str) -> None:
    """The loop has all permits when a worker asks for one. Each context's second message waits for that worker's."""

    async def handle(db: Any, message: Message) -> None:
        begun.add(message.id)
        if message.position == 1:
            await stack.until(lambda: has_asked.is_set() or len(loop._parts.processor.semaphore().queue) > len(contexts))
            has_asked.set()
        else:
            await stack.until(has_worked.is_set)

    async def handle_stored(db: Any, message: Message) -> None:
        has_worked.set()

    async def work() -> None:
        await stack.until(lambda: len(begun) == len(contexts))
        await settled(other.work(2, stop=has_worked))

    async def receive() -> None:
        given = [Message(f"{it}{position}", it, position=position) for it in contexts for position in (1, 2)]
        assert set(await settled(loop.process_batch(given))) == {"processed"}

    begun: set[str | None] = set()
    has_asked, has_worked = threading.Event(), threading.Event()
    with started(name, len(contexts) + 1) as stack:
        loop, other = stack.consumer("steps", handle, concurrency=16), stack.consumer("other", handle_stored)
        stack.run(other.put(Message("quick")))
        stack.run_together(work(), receive())


@mark.parametrize("name", ["pool", "async_pool"])
def test_workers_with_long_jobs_leave_the_loop_a_permit(name: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        if message.id in list("abcd"):
            begun.add(message.id)
            await stack.until(stop.is_set)

    async def work() -> None:
        await settled(consumer.work(4, stop))

    async def receive() -> None:
        try:
            await stack.until(lambda: len(begun) >= 3)
            assert await settled(consumer.process_batch(messages("xyz"))) == ["processed"] * 3
            assert len(begun) == 3
        finally:
            stop.set()

    begun: set[str | None] = set()
    stop = threading.Event()
    with started(name, 5) as stack:
        consumer = stack.consumer("plain", handle, concurrency=16, lease=NEVER)
        for it in messages():
            stack.run(consumer.put(it))
        stack.run_together(work(), receive())


@mark.parametrize("name", ["pool", "async_pool"])
def test_a_call_in_a_handler_keeps_its_concurrency_on_another_pool(name: str) -> None:
    async def meet(db: Any, message: Message) -> None:
        both.wait()

    async def handle(db: Any, message: Message) -> None:
        assert other.consumer("inner", meet, concurrency=2).process_batch(messages("xy")) == ["processed"] * 2

    both = threading.Barrier(2, timeout=PATIENCE)
    with started("pool", 3) as other, started(name, 3) as stack:
        assert stack.run(stack.consumer("plain", handle, concurrency=2).process_batch(messages("a"))) == ["processed"]


def test_handlers_that_hold_all_permits_can_call_each_others_pools() -> None:
    async def ignore(db: Any, message: Message) -> None:
        pass

    def call(own: Any, other: Any, ids: str) -> object:
        async def handle(db: Any, message: Message) -> None:
            both.wait()
            assert other.consumer("inner", ignore, concurrency=2).process_batch(messages(ids)) == ["processed"]

        return own.consumer("plain", handle, concurrency=2, timeout=LIMIT).process_batch(messages(ids))

    both = threading.Barrier(2, timeout=PATIENCE)
    with started("pool", 2) as left, started("pool", 2) as right, ThreadPoolExecutor() as threads:
        assert list(threads.map(call, (left, right), (right, left), "ab")) == [["processed"]] * 2


def test_idle_workers_leave_the_tasks_all_connections_but_one() -> None:
    async def handle(db: Any, message: Message) -> None:
        threads.add(threading.current_thread())
        three.wait()

    threads: set[threading.Thread] = set()
    three, stop = threading.Barrier(3, timeout=PATIENCE), threading.Event()
    with started("pool", 4) as stack, ThreadPoolExecutor() as beside:
        consumer = stack.consumer("plain", handle, concurrency=16, poll_interval=NEVER)
        beside.submit(consumer.work, 4, stop)
        try:
            until(consumer.is_alive)
            assert consumer.process_batch(messages("abcdef")) == ["processed"] * 6
        finally:
            stop.set()
    assert len(threads) == 3 and not consumer._parts.processor.semaphore().queue


@mark.parametrize("name", ["pool", "async_pool"])
@mark.parametrize("call", ["process", "process_batch"])
def test_a_consumer_without_concurrency_leaves_the_spare_connection_too(name: str, call: str) -> None:
    async def receive() -> None:
        consumer = stack.consumer("plain", stack.book)
        await settled(consumer.process(Message("a")) if call == "process" else consumer.process_batch(messages("a")))

    async def release() -> None:
        await stack.until(lambda: len(semaphore.queue) == 3 or ledger())
        assert ledger() == []
        busy[0].release()

    with started(name, 3) as stack:
        semaphore = stack.consumer("other", stack.book, concurrency=16)._parts.processor.semaphore()
        busy = [Permit(semaphore, STRANGER), Permit(semaphore, STRANGER)]
        stack.run_together(receive(), release())
    assert (ledger(), list(semaphore.queue)) == (["a"], busy[1:])


def test_without_concurrency_the_workers_can_use_all_connections() -> None:
    async def handle(db: Any, message: Message) -> None:
        try:
            both.wait()
        finally:
            stop.set()

    both, stop = threading.Barrier(2, timeout=PATIENCE), threading.Event()
    with started("pool", 2) as stack:
        consumer = stack.consumer("plain", handle)
        for it in messages("ab"):
            consumer.put(it)
        consumer.work(2, stop)
    assert stored() == []


@mark.parametrize("name", ["pool", "async_pool"])
def test_a_call_in_a_handler_waits_for_no_second_permit(name: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        if message.id == "stored":
            stop.set()
        await settled(stack.consumer(f"after {message.id}", stack.book, concurrency=2).process_batch(messages("xy")))

    stop = threading.Event()
    with started(name, 2) as stack:
        consumer = stack.consumer("plain", handle, concurrency=2, timeout=LIMIT)
        assert stack.run(consumer.process_batch(messages("a"))) == ["processed"]
        stack.run(consumer.put(Message("stored")))
        stack.run(consumer.work(1, stop))
    assert ledger() == list("xyxy")


def test_a_stop_or_a_cancellation_ends_the_wait_for_a_permit() -> None:
    async def run() -> None:
        consumer, stop = stack.consumer("plain", stack.book, concurrency=2), asyncio.Event()
        semaphore = consumer._parts.processor.semaphore()
        busy = [Permit(semaphore, STRANGER), Permit(semaphore, STRANGER)]
        await consumer.put(Message("stored"))
        work = asyncio.create_task(consumer.work(4, stop))
        calls = [asyncio.create_task(consumer.process_batch(messages(it))) for it in ("a", "bc")]
        await stack.until(lambda: len(semaphore.queue) == 6)
        assert value("SELECT leased_until IS NULL FROM inbox.sequenced_message")
        stop.set()
        for it in calls:
            it.cancel()
        _, pending = await asyncio.wait([work, *calls], timeout=PATIENCE)
        assert (pending, list(semaphore.queue), ledger()) == (set(), busy, [])

    with started("async_pool", 3) as stack:
        stack.run(run())


def test_a_call_ends_although_one_of_its_tasks_has_got_no_permit() -> None:
    """The first task queues again after `a`, but behind a stranger, who gets the permit when the second task has run `b`."""

    async def handle(db: Any, message: Message) -> None:
        if message.id == "a":
            Permit(consumer._parts.processor.semaphore(), STRANGER)

    with started("async_pool", 3) as stack:
        consumer = stack.consumer("plain", handle, concurrency=2)
        Permit(consumer._parts.processor.semaphore(), STRANGER)
        assert stack.run(asyncio.wait_for(consumer.process_batch(messages("ab")), PATIENCE)) == ["processed"] * 2


@mark.parametrize("name", ["pool", "async_pool", "psycopg2", "asyncpg"])
@mark.parametrize("way", ["single", "batch", "list"])
def test_a_timeout_of_the_pool_touches_no_message(name: str, way: str) -> None:
    """The application holds two of three connections. One task keeps the third, until the other task has given up."""

    async def handle(db: Any, given: object) -> None:
        await stack.until(lambda: len(consumer._parts.processor.semaphore().queue) == 1 and begin.call_count > 1)

    async def run() -> Any:
        async with stack.transaction() as first, stack.transaction() as second:
            for it in first, second:
                await stack.execute(it, "SELECT 1")
            async with stack.transaction() as third:
                await stack.execute(third, "SELECT 1")
                setattr(consumer._parts.database.pool_key(), "timeout" if "pool" in name else "_timeout", 0.1)
                with raises(Exception, match="after 0.10 sec|timeout 0.10"):
                    await settled(consumer.process_batch(messages("abcdefgh")))
            begin.reset_mock()
            return await settled(consumer.process_batch(messages("abcdefgh")))

    with started(name, 3) as stack:
        new_consumer = stack.bulk_consumer if way == "list" else stack.consumer
        consumer = new_consumer("plain", handle, concurrency=2, batch_size=1 if way == "single" else 4)
        with (
            patch("sequential_inbox._scheduler.concurrency.BULK_MESSAGES_PER_TASK", 4),
            patch("sequential_inbox._inbox.calls.BATCH_LIMITS", "'0'"),  # a busy machine would meet them
            patch.object(database := consumer._parts.database, "begin", wraps=database.begin) as begin,
        ):
            assert stack.run(run()) == ["processed"] * 8
    assert begin.call_count == 1 + 8 // consumer.batch_size
