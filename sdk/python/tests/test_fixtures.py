"""An application's tests that lend their connection to the pool or the engine, and roll its transaction back."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from typing import Any
from unittest.mock import patch

from django.db import connection, transaction
from pytest import LogCaptureFixture, mark, raises
from sequential_inbox import Message
from sqlalchemy import StaticPool, create_engine, event, text

from stacks import NAMES, SQLALCHEMY, Stack, settled, started
from support import ledger, messages, stored

# With `nested`, the test is in a block of psycopg's transaction(), or in a savepoint of SQLAlchemy.
FIXTURES = [(name, nested) for name in NAMES if name != "django" for nested in (False, True)]
LEDGER = "SELECT ARRAY(SELECT message_id FROM ledger ORDER BY entry)"


@asynccontextmanager
async def lent(stack: Stack, name: str, nested: bool) -> AsyncIterator[Any]:
    async def enter(block: Any) -> Any:
        return await blocks.enter_async_context(block) if stack.runner else blocks.enter_context(block)

    async with AsyncExitStack() as blocks:
        if name == "django":
            blocks.enter_context(transaction.atomic())
            blocks.callback(transaction.set_rollback, True)
            yield connection
            return
        method = "connect" if name in SQLALCHEMY else "connection"
        db = await enter(getattr(stack.source, method)())
        blocks.enter_context(patch.object(type(stack.source), method, lambda _: nullcontext(db)))
        blocks.push_async_callback(lambda: settled(db.closed or db.rollback()))
        if nested and name in SQLALCHEMY:
            await settled(db.begin_nested())
        elif nested:
            await enter(db.transaction(force_rollback=True))
        yield db


@mark.parametrize(("name", "nested"), FIXTURES)
@mark.parametrize("call", ["process", "put", "batch", "list"])
def test_without_the_option_the_error_names_it(name: str, nested: bool, call: str) -> None:
    async def test() -> None:
        new_consumer: Any = stack.bulk_consumer if call == "list" else stack.consumer
        consumer = new_consumer("plain", stack.book, batch_size=4)
        async with lent(stack, name, nested) as db:
            await stack.book(db, Message("fixture"))
            with raises(ConnectionError, match="inside a transaction.*test_pool=True"):
                is_single = call in ("process", "put")
                await settled(getattr(consumer, call)(Message("m")) if is_single else consumer.process_batch(messages()))

    with started(name) as stack:
        stack.run(test())
    assert (ledger(), stored()) == ([], [])


@mark.parametrize(("name", "nested"), [*FIXTURES, ("django", False)])
def test_with_the_option_all_calls_are_rolled_back_with_the_test(name: str, nested: bool) -> None:
    async def handle(db: Any, message: Message) -> None:
        await stack.book(db, message)
        await stack.execute(db, "SELECT 1 / 0" if message.id == "bad" else "SELECT 1")

    async def test() -> None:
        consumer = stack.consumer("plain", handle, test_pool=True, batch_size=4, concurrency=4, isolation="serializable")
        async with lent(stack, name, nested) as db:
            await stack.book(db, Message("fixture"))
            outcomes = [await settled(consumer.process(Message(it))) for it in ("m", "m", "bad")]
            assert outcomes == ["processed", "not_taken", "retry"]
            assert await settled(consumer.process_batch(messages())) == ["processed"] * 4
            await settled(consumer.put(Message("put")))
            [due] = await settled(consumer.poll(9))
            assert await settled(consumer.process(due)) == "processed"
            assert await stack.execute(db, LEDGER) == ["fixture", "m", *"abcd", "put"]
            assert await stack.execute(db, "SHOW idle_in_transaction_session_timeout") == "0"

    with started(name, 4) as stack:
        stack.run(test())
    assert (ledger(), stored()) == ([], [])


@mark.parametrize("name", [it for it in NAMES if "pool" in it])
def test_a_test_need_not_have_run_a_statement(name: str) -> None:
    async def test() -> None:
        async with lent(stack, name, False):
            assert await settled(stack.consumer("plain", stack.book, test_pool=True).process(Message("m"))) == "processed"

    with started(name) as stack:
        stack.run(test())
    assert ledger() == []


@mark.parametrize("name", SQLALCHEMY)
def test_a_handlers_session_cannot_commit_the_test(name: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        await stack.book(db, message)
        await settled(db.commit())

    async def test() -> None:
        async with lent(stack, name, False) as db:
            await stack.book(db, Message("fixture"))
            assert await settled(stack.consumer("plain", handle, test_pool=True).process(Message("m"))) == "retry"
            assert await stack.execute(db, LEDGER) == ["fixture"]

    with started(name) as stack:
        stack.run(test())
    assert (ledger(), stored()) == ([], [])


@mark.parametrize("test_pool", [False, True])
def test_an_engine_with_one_connection_commits_nothing(test_pool: bool) -> None:
    """Unlike a lent connection, it would reconnect after the error."""
    with started("psycopg2") as stack:
        stack.source = engine = create_engine("postgresql+psycopg2://", poolclass=StaticPool, pool_reset_on_return=None)
        (db := engine.connect()).execute(text("INSERT INTO ledger DEFAULT VALUES"))
        with nullcontext() if test_pool else raises(ConnectionError, match="test_pool"):
            assert stack.consumer("plain", stack.book, test_pool=test_pool).process(Message("m")) == "processed"
            assert stack.run(stack.execute(db, LEDGER)) == [None, "m"]
        db.invalidate()
    assert (ledger(), stored()) == ([], [])


@mark.parametrize("name", NAMES)
def test_the_option_loses_nothing_on_an_ordinary_pool(name: str) -> None:
    with started(name) as stack:
        assert stack.run(stack.consumer("plain", stack.book, test_pool=True).process(Message("m"))) == "processed"
    assert ledger() == ["m"]


@mark.parametrize("hook", ["checkout", "engine_connect"])
@mark.parametrize("name", SQLALCHEMY)
def test_the_option_raises_if_only_a_hook_has_begun_the_transaction(name: str, hook: str) -> None:
    def set_tenant(db: Any, *_: object) -> None:
        sql = "SELECT set_config('app.tenant', 'a', true)"
        db.cursor().execute(sql) if hook == "checkout" else db.exec_driver_sql(sql)

    with started(name) as stack:
        event.listen(getattr(stack.source, "sync_engine", stack.source), hook, set_tenant)
        consumer = stack.consumer("plain", stack.book, test_pool=True, batch_size=4)
        for call, argument in ("process", Message("m")), ("put", Message("m")), ("process_batch", messages()):
            with raises(RuntimeError, match="no test has begun a transaction"):
                stack.run(getattr(consumer, call)(argument))
    assert (ledger(), stored()) == ([], [])


@mark.parametrize(("name", "options"), [("unreset", {"pool_reset_on_return": None}), ("static", {"poolclass": StaticPool})])
def test_the_option_warns_once_if_the_pool_may_be_a_tests(name: str, options: dict[str, Any], caplog: LogCaptureFixture) -> None:
    with started("psycopg2") as stack:
        stack.source = engine = create_engine("postgresql+psycopg2://", **options)
        event.listen(engine, "checkout", lambda db, *_: db.cursor().execute("SELECT 1"))
        consumer = stack.consumer(name, stack.book, test_pool=True)
        assert [consumer.process(Message(it)) for it in "ab"] == ["processed"] * 2
        engine.dispose()
    assert caplog.messages == [f"{name}: test_pool is set, so nothing is committed"]
