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
from sequential_inbox._scheduler.concurrency import ConcurrentCall, groups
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
    with patch("sequential_inbox._scheduler.scheduler.ConcurrentCall", new_call):
        yield seen


@mark.parametrize("name", NAMES)
def test_handlers_see_the_context_variables_of_the_caller(name: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        assert tenant.get() == name

    async def call() -> Any:
        tenant.set(name)
        return await settled(stack.consumer("plain", handle, concurrency=2, timeout=NEVER).process_batch(messages()))

    with started(name, 3) as stack:
        assert stack.run(call()) == ["processed"] * 4


@mark.parametrize("missing", [None, ""])
def test_messages_without_ids_do_not_join_their_contexts(missing: str | None) -> None:
    async def handle(db: Any, message: Message) -> None:
        if message.id == "a1":
            await stack.until(ledger)
        await stack.book(db, message)

    given = [Message("a1", "a"), Message(missing, "a"), Message(missing, "b"), Message(missing), Message("b1", "b")]
    with started("pool", 3) as stack:
        outcomes = stack.consumer("billing", handle, concurrency=2).process_batch(given)
    assert (outcomes, ledger()) == (["processed", *["dead_letter"] * 3, "processed"], ["b1", "a1"])


def test_each_spelling_of_a_context_or_an_id_is_one_group() -> None:
    consumer = Consumer(create_engine("postgresql+psycopg://"), "plain", book)
    values: list[Any] = [7, "7", b"7", "\0", b"\0", r"\x00"]
    for given in [Message(it) for it in values], [Message(None, it) for it in values]:
        assert groups([consumer._parts.processor.prepare(it) for it in given]) == [[0, 1, 2], [3, 4, 5]]


def test_a_share_of_several_contexts_keeps_the_order_of_the_caller() -> None:
    async def handle(db: Any, given: list[Message]) -> None:
        shares.append([int(it.id or 0) for it in given])

    shares: list[list[int]] = []
    with started("pool", 3) as stack:
        stack.bulk_consumer("billing", handle, concurrency=2).process_batch(Message(str(it), str(it % 4)) for it in range(200))
    assert [len(it) for it in shares] == [100, 100] and shares == [sorted(it) for it in shares]


@mark.parametrize("name", STYLES)
def test_an_error_does_not_hide_an_exit(name: str, calls: list[ConcurrentCall]) -> None:
    async def deliver(job: Any) -> None:
        begun.append(job)
        is_first = job.message.id == "a"
        await stack.until(lambda: len(begun) == 2 if is_first else calls[0].errors)
        raise ConnectionError if is_first else SystemExit

    begun: list[object] = []
    with started(name, 3) as stack:
        consumer = stack.consumer("plain", stack.book, concurrency=2)
        with patch.object(consumer._parts.processor, "deliver", deliver), raises(SystemExit):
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


@mark.parametrize(("options", "size"), [
    ({}, 15), ({"pool_size": 0}, math.inf), ({"poolclass": NullPool}, math.inf), ({"poolclass": StaticPool}, 1),
])
def test_the_size_of_each_pool_of_sqlalchemy(options: dict[str, Any], size: float) -> None:
    assert Consumer(create_engine("postgresql+psycopg://", **options), "plain", book)._parts.processor.pool_size() == size


def test_short_contexts_share_a_batch() -> None:
    with started("pool", 3) as stack, patch("sequential_inbox._inbox.calls.BATCH_LIMITS", "'0'"):  # a busy machine would meet them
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
        consumer._parts.scheduler.reader_size.set(10)
        assert consumer.process_batch(in_contexts("a1 a2 a3 a4 b1 b2 b3 b4")) == ["processed"] * 8
    assert consumer._parts.scheduler.reader_size.value == approx(7)
