"""SQLAlchemy as applications have set it up and use it."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any
from unittest.mock import AsyncMock

from pytest import FixtureRequest, LogCaptureFixture, MonkeyPatch, fixture, mark, raises
from sequential_inbox import Message, Permanent
from sequential_inbox import sqlalchemy as inbox
from sqlalchemy import create_engine, event, table, text
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from stacks import SQLALCHEMY, Stack, settled, started
from support import execute, last_error, ledger, messages, stored, transactions


@fixture(params=SQLALCHEMY, scope="module")
def stack(request: FixtureRequest) -> Iterator[Stack]:
    with started(request.param) as it:
        yield it


@mark.filterwarnings("ignore:transaction already deassociated")
@mark.parametrize("end", ["rollback", "commit", "invalidate"])
@mark.parametrize("batch_size", [1, 4])
def test_core_cannot_go_on_after_it_has_ended_the_transaction(stack: Stack, end: str, batch_size: int) -> None:
    async def handle(session: Any, message: Message) -> None:
        db = await settled(session.connection())
        if message.id != "b":
            return await stack.book(db, message)
        with suppress(SQLAlchemyError):
            await settled(getattr(db, end)())
        await settled(db.rollback())
        await stack.book(db, message)
        await settled(db.commit())

    outcomes = stack.run(stack.consumer("plain", handle, batch_size=batch_size).process_batch(messages()))
    assert (outcomes, ledger()) == (["processed", "retry", "processed", "processed"], ["a", "c", "d"])
    assert "must not commit or roll back" in last_error()


def test_core_can_roll_back_a_savepoint_after_an_error(stack: Stack) -> None:
    async def handle(session: Any, message: Message) -> None:
        db = await settled(session.connection())
        savepoint = await settled(db.begin_nested())
        await stack.book(db, Message("undone"))
        with raises(SQLAlchemyError):
            await stack.execute(db, "SELECT 1 / 0")
        await settled(savepoint.rollback())
        await settled(consumer.put(Message("next"), within=db))
        await stack.book(db, message)

    consumer = stack.consumer("plain", handle)
    assert (stack.run(consumer.process(Message("m"))), ledger(), stored()) == ("processed", ["m"], ["next"])


def test_a_hook_that_fails_after_the_commit_is_logged(stack: Stack, caplog: LogCaptureFixture) -> None:
    async def handle(session: Any, message: Message) -> None:
        await stack.book(session, message)
        event.listen(getattr(session, "sync_session", session), "after_commit", lambda _: int(message.payload_text or ""))

    assert stack.run(stack.consumer("plain", handle).process(Message("m", payload_text="secret"))) == "processed"
    assert (ledger(), stored()) == (["m"], [])
    assert "message 'm' has failed after the transaction with ValueError" in caplog.text and "secret" not in caplog.text


@mark.parametrize("batch_size", [1, 4])
def test_a_sessionmaker_keeps_its_class_options_and_hooks(stack: Stack, batch_size: int) -> None:
    class Own(Session):
        pass

    async def handle(session: Any, message: Message) -> None:
        assert isinstance(getattr(session, "sync_session", session), Own) and not session.autoflush
        assert await stack.execute(session, "SHOW shop.tenant") == session.info["tenant"]
        assert await stack.execute(session, "SHOW transaction_isolation") == "serializable"
        await stack.book(session, message)

    event.listen(Own, "after_begin", lambda _, __, db: db.execute(text("SELECT set_config('shop.tenant', 'seven', true)")))
    options: Any = {"autoflush": False, "info": {"tenant": "seven"}}
    maker = (
        async_sessionmaker(stack.source, sync_session_class=Own, **options)
        if stack.runner
        else sessionmaker(stack.source, class_=Own, **options)
    )
    consumer = Stack(stack.consumer_class, maker, stack.runner).consumer
    outcomes = stack.run(consumer("plain", handle, batch_size=batch_size, isolation="serializable").process_batch(messages()))
    assert (outcomes, transactions()) == (["processed"] * 4, 4 // batch_size)


def test_a_sessionmaker_that_could_write_outside_the_transaction_is_refused() -> None:
    class Routing(Session):
        def get_bind(self, *arguments: Any, **options: Any) -> Any:
            return other

    engine, other = (create_engine("postgresql+psycopg2://") for _ in range(2))
    ledger_table: Any = table("ledger")
    wrong: list[tuple[Any, str]] = [
        (sessionmaker(), "bind must be an Engine"),
        (scoped_session(sessionmaker(engine)), "an Engine or its sessionmaker"),
        (sessionmaker(engine, binds={ledger_table: other}), "one bind"),
        (sessionmaker(engine, class_=Routing), "get_bind"),
        (sessionmaker(engine, twophase=True), "twophase"),
        (sessionmaker(engine, execution_options={"isolation_level": "AUTOCOMMIT"}), "isolation_level"),
    ]
    for maker, advice in wrong:
        with raises((TypeError, ValueError), match=advice):
            inbox.Consumer(maker, "plain", print)
    assert inbox.Consumer(sessionmaker(engine, binds={ledger_table: engine}), "plain", print).engine.kw["bind"] is engine


def test_an_old_asyncpg_is_refused(monkeypatch: MonkeyPatch) -> None:
    engine = create_async_engine("postgresql+asyncpg://")
    monkeypatch.setattr("asyncpg.__version__", "0.31.0")
    with raises(RuntimeError, match="asyncpg 0.31.0 is too old.* 0.32 or later"):
        inbox.AsyncConsumer(engine, "plain", AsyncMock())


AUTOCOMMIT = [{"isolation_level": "AUTOCOMMIT"}, {"execution_options": {"isolation_level": "AUTOCOMMIT"}}]


@mark.parametrize(
    ("name", "options"),
    [(name, it) for name in SQLALCHEMY for it in AUTOCOMMIT]
    + [(name, {"connect_args": {"autocommit": True}}) for name in SQLALCHEMY if name == "psycopg"],
)
def test_an_engine_with_autocommit_gives_the_handler_a_transaction_and_stays_as_it_is(name: str, options: Any) -> None:
    async def handle(session: Any, message: Message) -> None:
        await own.book(session, message)
        if message.id == "b":
            raise ValueError

    async def book_without_a_commit() -> None:
        db = await settled(own.source.connect())
        await own.book(db, Message("own"))
        await settled(db.close())

    with started(name, **options) as own:
        assert own.run(own.consumer("plain", handle).process_batch(messages("ab"))) == ["processed", "retry"]
        own.run(book_without_a_commit())
    assert ledger() == ["a", "own"]


@mark.parametrize("name", SQLALCHEMY)
def test_the_isolation_level_holds_if_a_hook_of_the_engine_has_begun_the_transaction(name: str) -> None:
    async def handle(session: Any, message: Message) -> None:
        assert await own.execute(session, "SHOW transaction_isolation") == "serializable"

    with started(name) as own:
        engine = getattr(own.source, "sync_engine", own.source)
        event.listen(engine, "checkout", lambda db, *_: db.cursor().execute("SET search_path = public"))
        assert own.run(own.consumer("plain", handle, isolation="serializable").process(Message("m"))) == "processed"


def test_a_failure_is_recorded_if_a_hook_of_the_engine_has_fixed_the_isolation_level() -> None:
    with started("psycopg2", isolation_level="SERIALIZABLE") as own:
        event.listen(own.source, "checkout", lambda db, *_: db.cursor().execute("SELECT 1"))
        assert inbox.Consumer(own.source, "plain", lambda *_: 1 / 0).process(Message("m")) == "retry"


@mark.parametrize("way", ["single", "batch", "list"])
def test_a_handler_gets_the_isolation_level_that_it_asks_its_session_for(stack: Stack, way: str) -> None:
    """The first request is swallowed, and the second is for a weaker level."""

    async def handle(session: Any, given: Any) -> None:
        with suppress(Exception):
            await settled(session.connection(execution_options={"isolation_level": "SERIALIZABLE"}))
        await settled(session.connection(execution_options={"isolation_level": "READ COMMITTED"}))
        for _ in given if way == "list" else [given]:
            await stack.book(session, Message(await stack.execute(session, "SHOW transaction_isolation")))

    consumer = (stack.bulk_consumer if way == "list" else stack.consumer)("plain", handle, batch_size=1 if way == "single" else 4)
    assert stack.run(consumer.process_batch(messages())) == ["processed"] * 4
    assert (ledger(), transactions()) == (["serializable"] * 4, 1 if way == "list" else 4)


@mark.parametrize("concurrency", [2, 4])
@mark.parametrize("name", SQLALCHEMY)
def test_after_serialization_failures_the_handlers_that_ask_for_their_level_take_turns(name: str, concurrency: int) -> None:
    async def handle(session: Any, _: Message) -> None:
        await settled(session.connection(execution_options={"isolation_level": "REPEATABLE READ"}))
        await wide.execute(session, "UPDATE hot SET n = n + 1 FROM pg_sleep(0.005) RETURNING n")

    execute("DROP TABLE IF EXISTS hot; CREATE TABLE hot AS SELECT 0 AS n")
    with started(name, size=6) as wide:
        consumer = wide.consumer("plain", handle, concurrency=concurrency)
        outcomes = wide.run(consumer.process_batch(messages([*map(str, range(100))])))
    assert 80 < outcomes.count("processed") < 100


@mark.parametrize("name", SQLALCHEMY)
def test_they_run_side_by_side_after_one_failure_of_their_own_and_any_number_at_the_consumers_level(name: str) -> None:
    running: set[object] = set()
    counts: list[int] = []

    async def handle(session: Any, message: Message) -> None:
        if message.type == "asks":
            await settled(session.connection(execution_options={"isolation_level": "REPEATABLE READ"}))
        if message.payload == b"conflict":
            await wide.execute(session, "DO $$ BEGIN RAISE serialization_failure; END $$")
        running.add(message.id)
        counts.append(len(running))
        await wide.execute(session, "SELECT pg_sleep(0.3)")
        running.remove(message.id)

    with started(name, size=6) as wide:
        consumer = wide.consumer("plain", handle, concurrency=4)
        for message_id, kind in ("a", "other"), ("b", "other"), ("c", "asks"):
            assert wide.run(consumer.process(Message(message_id, type=kind, payload=b"conflict"))) == "retry"
        assert wide.run(consumer.process_batch([Message(it, type="asks") for it in "defg"])) == ["processed"] * 4
    assert max(counts) > 1


@mark.parametrize("way", ["single", "batch", "list"])
def test_only_the_call_that_asks_for_an_isolation_level_gets_it(stack: Stack, way: str) -> None:
    """The call that asks then fails, so that a list is split into parts for which the handler does not ask."""

    async def handle(session: Any, given: Any) -> None:
        for message in given if way == "list" else [given]:
            if message.id == "asks":
                await settled(session.connection(execution_options={"isolation_level": "SERIALIZABLE"}))
                raise Permanent("sold out")
            await stack.book(session, Message(await stack.execute(session, "SHOW transaction_isolation")))

    consumer = (stack.bulk_consumer if way == "list" else stack.consumer)("plain", handle, batch_size=1 if way == "single" else 4)
    outcomes = stack.run(consumer.process_batch([Message(it) for it in ("a", "asks", "b", "c")]))
    assert outcomes == ["processed", "dead_letter", "processed", "processed"]
    assert stack.run(consumer.process(Message("later"))) == "processed"
    assert ledger() == ["read committed"] * 4
