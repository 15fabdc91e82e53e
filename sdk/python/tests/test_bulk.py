"""What the conformance suite cannot see of bulk handlers: types, defaults, and the drivers that it does not use."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from psycopg import AsyncConnection, Connection
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from pytest import mark, raises
from sequential_inbox import AsyncConsumer, Consumer, Message, bulk

from stacks import NAMES, started
from support import book, ledger, messages, transactions

closed_pool: ConnectionPool[Any] = ConnectionPool(open=False)


def ignore(db: Connection, given: list[Message]) -> None:
    pass


async def ignore_async(db: AsyncConnection, given: list[Message]) -> None:
    pass


@mark.parametrize("name", NAMES)
def test_each_driver_repeats_a_list_as_it_was_delivered(name: str) -> None:
    async def handle(db: Any, given: list[Message]) -> None:
        calls.append("".join((it.headers or {}).pop("letter") for it in given))
        for it in given:
            await stack.book(db, it)
        assert "c" not in calls[-1]

    calls: list[str] = []
    with started(name) as stack:
        consumer = stack.bulk_consumer("plain", handle)
        outcomes = stack.run(consumer.process_batch(Message(it, headers={"letter": it}) for it in "abcdefaghi"))
    assert outcomes == ["processed"] * 2 + ["retry"] + ["processed"] * 3 + ["not_taken"] + ["processed"] * 3
    assert calls == ["abcdefghi", "ab", "cd", "c", "d", "ef", "g", "hi"]
    assert (ledger(), transactions()) == (list("abdefghi"), 5)


@mark.parametrize(("count", "options", "lengths"), [
    (502, {}, [500, 2]), (5, {"batch_size": 2}, [2, 2, 1]), (2, {"batch_size": 1}, [1, 1]),
    (199, {"concurrency": 4}, [199]), (250, {"concurrency": 4}, [125, 125]),
])
def test_the_lengths_of_lists(count: int, options: dict[str, Any], lengths: list[int]) -> None:
    seen: list[int] = []
    with ConnectionPool(min_size=1, max_size=5) as pool:
        consumer = Consumer(pool, "plain", bulk(lambda db, given: seen.append(len(given))), **options)
        consumer.process_batch(messages([str(it) for it in range(count)]))
    assert seen == lengths


def test_only_the_default_size_follows_a_new_handler() -> None:
    consumer = Consumer(closed_pool, "plain", bulk(ignore))
    assert (consumer.batch_size, replace(consumer, handle=book).batch_size) == (500, 1)
    assert replace(replace(consumer, batch_size=500), handle=book).batch_size == 500


def test_a_wrapper_around_a_bulk_handler_gives_it_lists_of_one() -> None:
    assert bulk(list[Message].copy)(Message("m")) == [Message("m")]


def test_a_wrong_handler_is_refused() -> None:
    def generator(db: Connection, given: list[Message]) -> Iterator[None]:
        yield

    wrong: dict[str, Any] = {"AsyncConsumer": ignore_async, "generator": generator, "a function": None}
    for text, handle in wrong.items():
        with raises(TypeError, match=text):
            Consumer(closed_pool, "plain", bulk(handle))


def check_types(async_pool: AsyncConnectionPool) -> None:
    """Only mypy reads this function. With --strict, it fails if an ignored error is not there."""
    AsyncConsumer(async_pool, "plain", bulk(ignore_async))
    AsyncConsumer(async_pool, "plain", bulk(ignore))  # type: ignore[arg-type]
    Consumer(closed_pool, "plain", bulk(book))  # type: ignore[arg-type]
    Consumer(closed_pool, "plain", ignore)  # type: ignore[arg-type]
