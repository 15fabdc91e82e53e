"""process_batch() with `concurrency`. Handlers wait for each other, so that no test depends on a clock."""

import asyncio
import math
import threading
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any
from unittest.mock import patch

from pytest import approx, fixture, mark, raises
from sequential_inbox import Message
from sequential_inbox._concurrency import ConcurrentCall
from sequential_inbox.sqlalchemy import Consumer
from sqlalchemy import NullPool, StaticPool, create_engine

from stacks import NAMES, settled, started
from support import NEVER, PATIENCE, book, ledger, messages, stored, transactions, until

STYLES = "pool", "async_pool"

tenant: ContextVar[str] = ContextVar("tenant")


def in_contexts(ids: str) -> list[Message]:
    """The first letter of an id is its context."""
    return [Message(it, it[0]) for it in ids.split()]


@fixture
def calls() -> Iterator[list[ConcurrentCall]]:
    """Shows a handler when its call has noticed an error."""

    def new_call(*arguments: Any) -> ConcurrentCall:
        seen.append(ConcurrentCall(*arguments))
        return seen[-1]

    seen: list[ConcurrentCall] = []
    with patch("sequential_inbox._consumers.ConcurrentCall", new_call):
        yield seen


@mark.parametrize("name", NAMES)
def test_a_slow_or_failed_context_holds_up_no_other(name: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        assert tenant.get() == name and message.id != "b1"
        if message.id == "a1":
            await stack.until(lambda: "d1" in ledger())
        await stack.book(db, message)

    async def call() -> Any:
        tenant.set(name)
        consumer = stack.consumer("billing", handle, concurrency=2, timeout=NEVER)
        return await settled(consumer.process_batch(in_contexts("c1 a1 b1 a2 b2 d1")))

    with started(name, 3) as stack:
        assert stack.run(call()) == ["processed", "processed", "retry", "processed", "not_taken", "processed"]
    assert ledger() == ["c1", "d1", "a1", "a2"]


@mark.parametrize("name", STYLES)
@mark.parametrize(("first", "second"), [
    (("a", "7"), ("b", "7")), (("a", 7), ("b", "7")), (("a", "\0"), ("b", r"\x00")), ((7, None), ("7", None)),
    (("a", "x"), ("a", "y")),
])
def test_a_context_or_an_id_is_never_split(name: str, first: Any, second: Any) -> None:
    """The first message is held before its take, where no lock would keep the second from overtaking it."""

    async def deliver(delivery: Any) -> Any:
        if delivery.message.payload == b"first":
            await stack.until(lambda: b"other" in order)
        order.append(delivery.message.payload)
        return await type(consumer)._deliver(consumer, delivery)

    order: list[bytes] = []
    fields = {b"first": first, b"second": second, b"other": ("z", first[1] and "z")}
    with started(name, 3) as stack:
        consumer = stack.consumer("billing" if first[1] else "plain", stack.book, concurrency=2)
        with patch.object(consumer, "_deliver", deliver):
            stack.run(consumer.process_batch(Message(id, context, payload) for payload, (id, context) in fields.items()))
    assert order == [b"other", b"first", b"second"]


@mark.parametrize("name", STYLES)
def test_nothing_starts_after_an_error(name: str, calls: list[ConcurrentCall]) -> None:
    """The failure of a1 cannot be recorded, so the inbox would let a2 overtake it."""

    async def handle(db: Any, message: Message) -> None:
        begun.add(message.id)
        if message.id == "a1":
            await stack.until(lambda: "b1" in begun)
            raise ValueError
        await stack.until(lambda: calls[0].errors or len(begun) > 2)
        await stack.book(db, message)

    begun: set[str | None] = set()
    given = in_contexts("a1 a2 b1 b2 c1")
    with started(name, 3) as stack:
        consumer = stack.consumer("billing", handle, concurrency=2)
        with patch.object(consumer, "_record_failure", side_effect=ConnectionError), raises(ConnectionError):
            stack.run(consumer.process_batch(given))
        assert (begun, ledger(), stored()) == ({"a1", "b1"}, ["b1"], [])
        repeated = stack.run(stack.consumer("billing", stack.book, concurrency=2).process_batch(given))
    assert repeated == ["processed", "processed", "not_taken", "processed", "processed"]


@mark.parametrize("name", STYLES)
def test_an_error_does_not_hide_an_exit(name: str, calls: list[ConcurrentCall]) -> None:
    async def deliver(delivery: Any) -> None:
        begun.append(delivery)
        is_first = delivery.message.id == "a"
        await stack.until(lambda: len(begun) == 2 if is_first else calls[0].errors)
        raise ConnectionError if is_first else SystemExit

    begun: list[object] = []
    with started(name, 3) as stack:
        consumer = stack.consumer("plain", stack.book, concurrency=2)
        with patch.object(consumer, "_deliver", deliver), raises(SystemExit):
            stack.run(consumer.process_batch(messages("ab")))


def test_a_cancelled_call_starts_nothing_even_if_a_handler_ignores_that() -> None:
    async def handle(db: Any, message: Message) -> None:
        await stack.book(db, message)
        begun.add(message.id)
        try:
            await asyncio.sleep(PATIENCE if message.id in ("a1", "b1") else 0)
        except asyncio.CancelledError:
            if message.id == "a1":
                raise

    async def cancel() -> None:
        consumer = stack.consumer("billing", handle, concurrency=2)
        call = asyncio.create_task(consumer.process_batch(in_contexts("a1 a2 b1 b2 c1")))
        await stack.until(lambda: len(begun) == 2)
        call.cancel()
        with raises(asyncio.CancelledError):
            await call
        assert (begun, ledger(), stored()) == ({"a1", "b1"}, ["b1"], [])

    begun: set[str | None] = set()
    with started("async_pool", 3) as stack:
        stack.run(cancel())


def test_ctrl_c_waits_for_the_running_handlers(calls: list[ConcurrentCall]) -> None:
    async def handle(db: Any, message: Message) -> None:
        begun.add(message.id)
        until(lambda: calls[0].errors)
        await stack.book(db, message)

    async def wait(event: threading.Event, seconds: float) -> None:
        if not calls[0].errors:
            until(lambda: len(begun) == 2)
            raise KeyboardInterrupt
        event.wait()

    begun: set[str | None] = set()
    with started("pool", 3) as stack:
        consumer = stack.consumer("billing", handle, concurrency=2)
        with patch.object(consumer._style, "wait", wait), raises(KeyboardInterrupt):
            consumer.process_batch(in_contexts("a1 a2 b1 b2 c1"))
        assert sorted(ledger()) == ["a1", "b1"]


def test_threads_are_reused_and_end_with_their_caller() -> None:
    async def handle(db: Any, message: Message) -> None:
        threads.append(threading.current_thread())
        both.wait()

    threads: list[threading.Thread] = []
    both = threading.Barrier(2, timeout=PATIENCE)
    with started("pool", 3) as stack:
        consumer = stack.consumer("plain", handle, concurrency=2, timeout=NEVER)
        caller = threading.Thread(target=lambda: [consumer.process_batch(messages(it)) for it in ("ab", "", "cd")])
        caller.start()
        caller.join()
    assert (len(threads), len(set(threads))) == (4, 2)
    until(lambda: not any(it.is_alive() for it in threads))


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


def test_a_small_pool_keeps_the_connections_of_the_workers() -> None:
    async def handle(db: Any, message: Message) -> None:
        threads.add(threading.current_thread())

    threads: set[threading.Thread] = set()
    with started("pool", 4) as stack:
        other, stop = stack.consumer("other", stack.book), threading.Event()
        (work := threading.Thread(target=other.work, args=[2, stop], daemon=True)).start()
        until(other.is_alive)
        stack.consumer("plain", handle, concurrency=16).process_batch(messages())
        stop.set()
        work.join()
    assert threads == {threading.current_thread()}


@mark.parametrize(("options", "size"), [
    ({}, 15), ({"pool_size": 0}, math.inf), ({"poolclass": NullPool}, math.inf), ({"poolclass": StaticPool}, 1),
])
def test_the_size_of_each_pool_of_sqlalchemy(options: dict[str, Any], size: float) -> None:
    assert Consumer(create_engine("postgresql+psycopg://", **options), "plain", book)._pool_size() == size


def test_short_contexts_share_a_batch() -> None:
    with started("pool", 3) as stack, patch("sequential_inbox._inbox.BATCH_LIMITS", "'0'"):  # a busy machine would meet them
        consumer = stack.consumer("billing", stack.book, concurrency=2, batch_size=50)
        assert consumer.process_batch(in_contexts("a1 b1 c1 d1 a2 b2 c2 d2")) == ["processed"] * 8
    assert transactions() == 2


def test_batches_that_fail_together_shrink_the_size_once() -> None:
    async def handle(db: Any, message: Message) -> None:
        if message.context not in begun:
            begun.add(message.context)
            until(lambda: len(begun) == 2)
            raise ValueError

    begun: set[str | None] = set()
    with started("pool", 3) as stack:
        consumer = stack.consumer("billing", handle, concurrency=2, batch_size=50)
        consumer._reader_size.set(10)
        assert consumer.process_batch(in_contexts("a1 a2 a3 a4 b1 b2 b3 b4")) == ["processed"] * 8
    assert consumer._reader_size.value == approx(7)
