"""Pools, hooks and handlers that leave a transaction open. An outcome must still mean that it is committed."""

from contextlib import nullcontext
from typing import Any
from unittest.mock import patch

from django.db import transaction
from pytest import mark, raises
from sequential_inbox import Message
from sequential_inbox._inbox.calls import Inbox
from sqlalchemy import event

from stacks import NAMES, SQLALCHEMY, Stack, settled, started
from support import BOOK, HAS_PSYCOPG, ledger, messages, stored

POOLS = [it for it in NAMES if "pool" in it]


def check_commits(stack: Stack) -> None:
    async def write() -> None:
        async with stack.transaction() as db:
            await stack.book(db, Message("own"))

    consumer = stack.consumer("plain", stack.book)
    assert stack.run(consumer.process_batch(messages("ab"))) == ["processed"] * 2
    stack.run(consumer.put(Message("put")))
    assert ledger() == ["a", "b"] and "put" in stored()
    stack.run(write())
    assert ledger() == ["a", "b", "own"]


def engine_of(stack: Stack) -> Any:
    return getattr(stack.source, "sync_engine", stack.source)


@mark.parametrize("name", POOLS)
def test_the_check_of_a_pool_can_begin_the_transaction(name: str) -> None:
    with started(name, check=lambda db: db.execute("SELECT 1")) as stack:
        check_commits(stack)


@mark.parametrize("name", POOLS)
def test_a_pool_that_commits_nothing_loses_nothing(name: str) -> None:
    with started(name) as stack:
        stack.run((db := stack.run(stack.source.getconn())).execute("SELECT 1"))
        try:
            with patch.object(stack.source, "connection", lambda: nullcontext(db)):
                check_commits(stack)
        finally:
            stack.run(stack.source.putconn(db))


@mark.parametrize("name", SQLALCHEMY)
def test_a_hook_can_begin_the_transaction_of_a_connection(name: str) -> None:
    with started(name) as stack:
        event.listen(engine_of(stack), "engine_connect", lambda db: db.exec_driver_sql("SET search_path = public"))
        consumer = stack.consumer("plain", stack.book, batch_size=4)
        assert stack.run(consumer.process_batch(messages("abcde"))) == ["processed"] * 5
        stack.run(consumer.put(Message("put")))
        assert (ledger(), stored()) == (list("abcde"), ["put"])


@mark.parametrize("name", SQLALCHEMY)
@mark.parametrize("fault", ["savepoint", "no commit"])
def test_an_engine_that_never_commits_gives_no_outcome(name: str, fault: str) -> None:
    with started(name) as stack:
        if fault == "savepoint":
            event.listen(engine_of(stack), "engine_connect", lambda db: db.begin_nested())
        else:
            stack.source.dialect.do_commit = lambda _: None
        with raises(ConnectionError, match="not committed"):
            stack.run(stack.consumer("plain", stack.book).process(Message("m")))
    assert (ledger(), stored()) == ([], [])


@mark.parametrize("name", [it for it in NAMES if it not in ("django", "psycopg2")])  # psycopg2 has no such blocks
def test_a_connection_in_a_block_of_its_last_user_is_discarded(name: str) -> None:
    async def leave_open() -> object:
        async with stack.transaction() as db:
            if name in SQLALCHEMY:
                db = await settled(db.connection())
                db = getattr(db, "sync_connection", db).connection.driver_connection
        block = db.transaction()
        await block.__aenter__() if stack.runner else block.__enter__()
        await settled(db.execute("INSERT INTO ledger (message_id) VALUES ('stranger')"))
        return block

    with started(name) as stack:
        _block = stack.run(leave_open())  # it would end if it were collected
        with raises(ConnectionError, match="inside a transaction"):
            stack.run(stack.consumer("plain", stack.book).process(Message("m")))
        assert stored() == []
        check_commits(stack)


@mark.parametrize("name", ["psycopg2"] + ["psycopg"] * HAS_PSYCOPG)
def test_the_unfinished_writes_of_the_last_user_are_not_committed(name: str) -> None:
    with started(name, pool_reset_on_return=None) as stack:
        (db := stack.source.raw_connection()).cursor().execute(BOOK, ["stranger"])
        db.close()
        with raises(ConnectionError, match="inside a transaction"):
            stack.consumer("plain", stack.book).process(Message("m"))
        check_commits(stack)


@mark.parametrize("fails", [False, True])
def test_a_handler_that_stays_in_an_atomic_block_has_failed(fails: bool) -> None:
    async def handle(db: Any, message: Message) -> None:
        transaction.atomic().__enter__()  # as in a generator that is not exhausted
        await stack.book(db, message)
        assert not fails

    with started("django") as stack:
        assert (stack.consumer("plain", handle).process(Message("m")), stored()) == ("retry", ["m"])
        check_commits(stack)


@mark.parametrize("name", ["django", *POOLS])
def test_a_connection_that_is_closed_just_before_the_commit_is_a_failure(name: str) -> None:
    async def done(own: Any) -> None:
        await Inbox.done(consumer._parts.inbox, own)
        await settled(own.db.close())

    with started(name) as stack, patch.object((consumer := stack.consumer("plain", stack.book))._parts.inbox, "done", done):
        assert (stack.run(consumer.process(Message("m"))), stored()) == ("retry", ["m"])
        check_commits(stack)
