"""sequential_inbox.sqlalchemy, with the ORM."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import timedelta
from typing import Any, NamedTuple

from pytest import FixtureRequest, fixture, mark, raises
from sequential_inbox import Message, Outcome, bulk
from sequential_inbox import sqlalchemy as inbox
from sqlalchemy import create_engine, event, text
from sqlalchemy.exc import IntegrityError, ResourceClosedError, SQLAlchemyError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from stacks import SQLALCHEMY, settled, started
from support import (
    HAS_PSYCOPG,
    NEVER,
    PATIENCE,
    TIMEOUT,
    check_basics,
    check_deadline,
    check_values_in_a_batch,
    drain,
    fail_once,
    last_error,
    ledger,
    messages,
    transactions,
    until,
    value,
)

ASYNC_DRIVERS = [it for it in SQLALCHEMY if "async" in it]

engine = create_engine(f"postgresql+{'psycopg' if HAS_PSYCOPG else 'psycopg2'}://", pool_size=1, max_overflow=0)


class Base(DeclarativeBase):
    pass


class Entry(Base):
    __tablename__ = "ledger"
    entry: Mapped[int] = mapped_column(primary_key=True)
    message_id: Mapped[str]


def book(session: Session | AsyncSession, message: Message) -> None:
    session.add(Entry(message_id=message.id))  # only the consumer flushes it
    fail_once(message)


def test_duplicate_failure_and_early_message() -> None:
    consumer = inbox.Consumer(engine, "steps", book)
    check_basics(consumer.process, lambda: drain(consumer))


@mark.parametrize("driver", ASYNC_DRIVERS)
def test_the_same_with_asyncio(driver: str) -> None:
    async def handle(session: AsyncSession, message: Message) -> None:
        book(session, message)
        if message.id == "two":
            stop.set()

    stop = asyncio.Event()
    with started(driver) as own:
        consumer = own.consumer("steps", handle)
        check_basics(lambda it: own.run(consumer.process(it)), lambda: own.run(consumer.work(1, stop)))


def test_hooks_run_once_and_on_their_side_of_the_commit() -> None:
    seen_after_commit = []

    def handle(session: Session, message: Message) -> None:
        session.add(Entry(entry=-1, message_id="first"))
        session.flush()
        with suppress(IntegrityError), session.begin_nested():
            session.execute(text("INSERT INTO ledger VALUES (-1)"))
        event.listen(session, "before_commit", lambda _: session.add(Entry(message_id="hook")))
        event.listen(session, "after_commit", lambda _: seen_after_commit.append(ledger()))

    assert inbox.Consumer(engine, "plain", handle).process(Message("m")) == "processed"
    assert seen_after_commit == [["first", "hook"]]


def test_a_list_shares_one_session_whose_flush_can_fail() -> None:
    def handle(session: Session, given: list[Message]) -> None:
        session.add_all(Entry(entry=int(it.payload or 0), message_id=it.id) for it in given)
        event.listen(session, "after_commit", lambda _: committed.append([it.id for it in given]))

    committed: list[object] = []
    consumer = inbox.Consumer(engine, "plain", bulk(handle), batch_size=2)
    outcomes = consumer.process_batch(Message(id, payload=key.encode()) for id, key in zip("abcd", "1213"))
    assert (outcomes, ledger()) == (["processed", "processed", "retry", "processed"], ["a", "b", "d"])
    assert committed == [["a", "b"], ["d"]]


def test_a_flush_that_fails_is_recorded() -> None:
    consumer = inbox.Consumer(engine, "plain", lambda session, _: session.add(Entry(entry=2**40)))
    assert consumer.process(Message("m")) == "retry" and "out of range" in last_error()


def test_an_abandoned_handler_cannot_begin_again() -> None:
    release, has_ended = threading.Event(), threading.Event()

    def handle(session: Session, message: Message) -> None:
        connection = session.connection()
        release.wait()
        it: Any
        for it in session, connection:
            with suppress(SQLAlchemyError):
                it.rollback()
                it.execute(text("INSERT INTO ledger (message_id) VALUES ('late')"))
                it.commit()
        has_ended.set()

    assert inbox.Consumer(engine, "plain", handle, timeout=TIMEOUT).process(Message("m")) == "retry"
    release.set()
    assert has_ended.wait(PATIENCE) and ledger() == []


def test_a_statement_that_outlives_its_handler_is_a_failure_and_ends() -> None:
    sleepers = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'"
    tasks = []

    async def handle(session: AsyncSession, message: Message) -> None:
        tasks.append(asyncio.create_task(session.execute(text("SELECT pg_sleep(600)"))))
        await asyncio.to_thread(until, lambda: value(sleepers))

    for driver in ASYNC_DRIVERS:
        with started(driver) as own:
            assert own.run(own.consumer("plain", handle).process(Message(driver))) == "retry"
            assert "while one of its statements was running" in last_error()
            until(lambda: not value(sleepers))
            with raises(SQLAlchemyError):
                own.run(settled(tasks.pop()))


def test_the_wrong_engine_or_message_is_refused() -> None:
    wrong: Any = create_async_engine("postgresql+asyncpg://")
    with raises(TypeError, match="an Engine"):
        inbox.Consumer(wrong, "plain", book)
    wrong = {"id": "m"}
    with raises(TypeError, match="sequential_inbox.Message"):
        inbox.Consumer(engine, "plain", book).process(wrong)


class Stack(NamedTuple):
    """Runs a synchronous handler in one of the consumers."""

    consumer: Callable[..., Any]
    run: Callable[[Any], Any]

    def process_batch(self, handle: Callable[[Session, Message], object], **options: Any) -> Any:
        return self.run(self.consumer("plain", handle, batch_size=4, **options).process_batch(messages()))


@fixture(params=SQLALCHEMY)
def stack(request: FixtureRequest) -> Iterator[Stack]:
    def consumer(name: str, handle: Any, **options: Any) -> Any:
        adapted = (lambda session, it: session.run_sync(handle, it)) if own.runner else handle
        return own.consumer_class(own.source, name, adapted, **options)

    with started(request.param) as own:
        yield Stack(consumer, own.run)


def test_a_deadline_closes_no_other_connection() -> None:
    own = create_engine("postgresql+psycopg2://")
    with own.connect() as first, own.connect() as second:
        pids = {it.scalar(text("SELECT pg_backend_pid()")) for it in (first, second)}
    check_deadline(lambda: inbox.Consumer(own, "plain", book).poll(1), can_cancel=False)
    with own.connect() as first, own.connect() as second:
        assert pids & {it.scalar(text("SELECT pg_backend_pid()")) for it in (first, second)}
    own.dispose()


def test_a_message_is_given_back_each_time_that_the_pool_has_no_connection() -> None:
    class Starved(inbox.Consumer):
        def process(self, message: Message) -> Outcome:
            polled.append(message)
            if len(polled) > 3:
                stop.set()
            with own.connect():
                return super().process(message)

    polled: list[Message] = []
    own, stop = create_engine("postgresql+psycopg2://", pool_size=1, max_overflow=0, pool_timeout=0.1), threading.Event()
    consumer = Starved(own, "plain", book, lease=timedelta(seconds=20))
    consumer.put(Message("m"))
    consumer.work(1, stop)
    own.dispose()
    assert {(it.attempts, it.alone) for it in polled} == {(0, False)}


def test_values_in_a_batch_are_stored_as_by_process(stack: Stack) -> None:
    check_values_in_a_batch(lambda: stack.consumer("steps", book, batch_size=4), stack.run)


@mark.parametrize("timeout", [None, NEVER])
def test_each_handler_of_a_batch_sees_the_rows_but_not_the_objects_of_the_others(
    stack: Stack, timeout: timedelta | None
) -> None:
    kept = []

    def handle(session: Session, message: Message) -> None:
        assert not session.identity_map and not session.info
        session.info["used"] = True
        if message.id == "a":
            return session.add(Entry(entry=-1, message_id="a"))
        kept.append(entry := session.get_one(Entry, -1))
        with suppress(IntegrityError), session.begin_nested():
            session.execute(text("INSERT INTO ledger VALUES (-1)"))
        session.execute(text("UPDATE ledger SET message_id = :seen"), {"seen": f"{entry.message_id}{message.id}"})

    assert stack.process_batch(handle, timeout=timeout) == ["processed"] * 4
    assert ledger() == ["abcd"] and len(kept) == 3


def test_a_handler_of_a_batch_cannot_use_what_an_earlier_one_got(stack: Stack) -> None:
    kept: list[Any] = []

    def handle(session: Session, message: Message) -> None:
        for earlier, connection in kept:
            with raises(SQLAlchemyError):
                earlier.execute(text("SELECT"))
            with raises(ResourceClosedError):
                connection.execute(text("SELECT"))
            earlier.add(Entry(message_id="late"))
            if message.id == "d":
                earlier.rollback()
        kept.append((session, session.connection()))
        book(session, message)

    assert stack.process_batch(handle) == ["processed"] * 4
    assert (ledger(), transactions()) == (list("abcd"), 1)


def test_each_message_of_a_batch_has_its_own_hooks(stack: Stack) -> None:
    committed = []

    def after_commit(message: Message) -> None:
        committed.append((message.id, len(ledger())))
        if message.id == "b":
            raise ValueError

    def handle(session: Session, message: Message) -> None:
        event.listen(session, "before_commit", lambda _: book(session, message))
        event.listen(session, "after_commit", lambda _: after_commit(message))

    assert stack.process_batch(handle) == ["processed"] * 4
    assert (committed, ledger(), transactions()) == ([(it, 4) for it in "abcd"], list("abcd"), 1)


@mark.parametrize("fault", ["flush", "commit", "rollback", "close", "disconnect"])
def test_a_failure_in_a_batch_is_that_of_its_own_message(stack: Stack, fault: str) -> None:
    ends: list[str] = []

    def handle(session: Session, message: Message) -> None:
        book(session, message)
        if message.id == "a":
            event.listen(session, "after_commit", lambda _: ends.append("commit"))
            event.listen(session, "after_rollback", lambda _: ends.append("rollback"))
        if message.id != "b":
            return
        if fault == "flush":
            session.add(Entry(entry=2**40))
        elif fault == "disconnect":
            session.execute(text("SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(600)"))
        else:
            getattr(session, fault)()

    assert stack.process_batch(handle) == ["processed", "retry", "processed", "processed"]
    assert (ledger(), ends) == (["a", "c", "d"], ["rollback", "commit"])
