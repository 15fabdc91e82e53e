"""What the conformance suite cannot see of bulk handlers: types, defaults, and the drivers that it does not use."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from psycopg import AsyncConnection, Connection
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from pytest import LogCaptureFixture, mark, raises
from sequential_inbox import AsyncConsumer, Consumer, Message, bulk
from sqlalchemy import event

from stacks import NAMES, SQLALCHEMY, started
from support import book, ledger, messages, transactions

if TYPE_CHECKING:
    from collections.abc import Sequence

closed_pool: ConnectionPool[Any] = ConnectionPool(open=False)


def ignore(db: Connection, given: list[Message]) -> None:
    pass


async def ignore_async(db: AsyncConnection, given: list[Message]) -> None:
    pass


@bulk
def book_all(db: Connection, given: list[Message]) -> None:
    for it in given:
        book(db, it)


class Books:
    function = book_all

    @bulk
    def method(self, db: Connection, given: list[Message]) -> None:
        self.static_method(db, given)

    @bulk
    def with_unimported_type(self, db: Connection, given: Sequence[Message]) -> None:
        self.static_method(db, list(given))

    @bulk
    @classmethod
    def class_method(cls, db: Connection, given: list[Message]) -> None:
        cls.static_method(db, given)

    @bulk
    @staticmethod
    def static_method(db: Connection, given: list[Message]) -> None:
        book_all(db, given)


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
    (5, {"batch_size": 2}, [2, 2, 1]), (2, {"batch_size": 1}, [1, 1]),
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


def test_a_dispatcher_can_pass_its_list_to_a_bulk_handler() -> None:
    with started("pool") as stack:
        consumer = Consumer(stack.source, "plain", bulk(lambda db, given: book_all(db, given)))
        assert consumer.process_batch(messages()) == ["processed"] * 4
    assert (ledger(), transactions()) == (list("abcd"), 1)


@mark.parametrize("member", ["method", "with_unimported_type", "class_method", "static_method", "function"])
def test_a_member_of_a_class_gets_lists(member: str) -> None:
    with started("pool") as stack:
        assert Consumer(stack.source, "plain", getattr(Books(), member)).process_batch(messages()) == ["processed"] * 4
    assert (ledger(), transactions()) == (list("abcd"), 1)


@mark.parametrize("name", ["django", *SQLALCHEMY])
def test_a_callback_that_fails_stops_no_other_of_its_list(name: str, caplog: LogCaptureFixture) -> None:
    def callback(message: Message, *_: object) -> None:
        called.append(message.id)
        assert message.id != "b"

    async def handle(db: Any, given: list[Message]) -> None:
        for it in given:
            if name == "django":
                db.on_commit(partial(callback, it))
            else:
                event.listen(getattr(db, "sync_session", db), "after_commit", partial(callback, it))

    called: list[str | None] = []
    with started(name) as stack:
        assert stack.run(stack.bulk_consumer("plain", handle).process_batch(messages())) == ["processed"] * 4
    assert called == list("abcd") and caplog.text.count("a callback has failed") == 1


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
    Consumer(closed_pool, "plain", Books().method)
    AsyncConsumer(async_pool, "plain", bulk(ignore))  # type: ignore[arg-type]
    Consumer(closed_pool, "plain", bulk(book))  # type: ignore[arg-type]
    Consumer(closed_pool, "plain", ignore)  # type: ignore[arg-type]
