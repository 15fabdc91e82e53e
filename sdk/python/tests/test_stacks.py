"""What each consumer must do with each of its drivers."""

import asyncio
import gc
import logging
import signal
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any
from unittest.mock import patch
from weakref import WeakSet

import psycopg2
from pytest import FixtureRequest, LogCaptureFixture, fixture, mark, raises
from sequential_inbox import Message, Permanent, Postpone
from sequential_inbox._inbox.errors import lacks_sequence, note_record
from sequential_inbox._inbox.transaction import query_in_time

from stacks import NAMES, Stack, settled, started
from support import (
    HAS_PSYCOPG,
    NEVER,
    PATIENCE,
    TIMEOUT,
    at_commit,
    check_deadline,
    disconnect,
    execute,
    last_error,
    ledger,
    messages,
    sessions,
    stored,
    transactions,
    until,
    value,
)

LEVEL = "SHOW transaction_isolation"
WITH_PSYCOPG2 = ["psycopg2"] if HAS_PSYCOPG else ["psycopg2", "django"]


@fixture(params=NAMES, scope="module")
def stack(request: FixtureRequest) -> Iterator[Stack]:
    with started(request.param) as it:
        yield it


@mark.parametrize("end", ["ROLLBACK", "COMMIT"])
@mark.parametrize("batch_size", [1, 4])
def test_no_statement_runs_after_the_transaction_has_ended(stack: Stack, end: str, batch_size: int) -> None:
    async def handle(db: Any, message: Message) -> None:
        if message.id != "b":
            return await stack.book(db, message)
        with suppress(Exception):
            await stack.execute(db, end)
        await stack.book(db, message)
        await stack.execute(db, "COMMIT")

    outcomes = stack.run(stack.consumer("plain", handle, batch_size=batch_size).process_batch(messages()))
    assert (outcomes, ledger()) == (["processed", "retry", "processed", "processed"], ["a", "c", "d"])
    assert "must not commit or roll back" in last_error()


@mark.parametrize("batch_size", [1, 4])
def test_only_the_transactions_of_handlers_have_the_isolation_level(stack: Stack, batch_size: int) -> None:
    levels = []

    async def handle(db: Any, message: Message) -> None:
        levels.append(await stack.execute(db, LEVEL))
        await stack.book(db, message)

    async def own_level() -> Any:
        async with stack.transaction() as db:
            return await stack.execute(db, LEVEL)

    for level in "serializable", "repeatable read", None:
        consumer = stack.consumer(str(level), handle, isolation=level, batch_size=batch_size)
        assert stack.run(consumer.process_batch(messages())) == ["processed"] * 4
        assert stack.run(own_level()) == "read committed"
    assert levels == ["serializable"] * 4 + ["repeatable read"] * 4 + ["read committed"] * 4
    assert transactions() == 12 // batch_size


def test_an_update_that_would_be_lost_is_a_conflict(stack: Stack) -> None:
    async def handle(db: Any, message: Message) -> None:
        seen = await stack.execute(db, "SELECT message_id FROM ledger")
        execute("UPDATE ledger SET message_id = 'theirs'")
        await stack.execute(db, f"UPDATE ledger SET message_id = '{seen} and ours'")

    execute("INSERT INTO ledger (message_id) VALUES ('first')")
    assert stack.run(stack.consumer("plain", handle, isolation="repeatable read").process(Message("m"))) == "retry"
    assert (ledger(), value("SELECT attempts FROM inbox.inbox_messages")) == (["theirs"], 0)


def test_put_joins_the_transaction_of_the_caller(stack: Stack) -> None:
    consumer = stack.consumer("plain", stack.book)

    async def put(id: str) -> None:
        async with stack.transaction() as db:  # it has the only connection
            await settled(consumer.put(Message(id, headers={"a": ":b %s"}), within=db))
            assert stored() == []
            if id == "undone":
                raise KeyError

    with raises(KeyError):
        stack.run(put("undone"))
    stack.run(put("kept"))
    assert [(it.id, it.headers) for it in stack.run(consumer.poll(9))] == [("kept", {"a": ":b %s"})]
    with raises(TypeError, match="within must be"):
        stack.run(consumer.put(Message("m"), within=True))


@mark.parametrize("batch_size", [1, 4])
def test_a_follow_up_is_stored_only_if_its_handler_succeeds(stack: Stack, batch_size: int) -> None:
    async def handle(db: Any, message: Message) -> None:
        await settled(consumer.put(Message(f"after {message.id}", message.context), within=db))
        if message.id == "b":
            raise ValueError

    consumer = stack.consumer("billing", handle, batch_size=batch_size)
    outcomes = stack.run(consumer.process_batch(Message(it, it) for it in "abcd"))
    assert (outcomes, stored()) == (["processed", "retry", "processed", "processed"], ["after a", "after c", "after d", "b"])


@mark.parametrize("given", [Message("m", payload=b"old"), Message("m", payload_text="old")])
def test_a_copy_of_the_message_has_its_new_payload_at_each_attempt(stack: Stack, given: Message) -> None:
    async def handle(db: Any, message: Message) -> None:
        assert message.payload == b"old"
        message = replace(message, type="copied")
        copies = replace(message, payload=b"new"), replace(message, payload_text="new"), replace(message, payload=None), message
        for index, it in enumerate(copies):
            await settled(mail.put(replace(it, id=str(index)), within=db))
        seen.append(await stack.execute(db, payloads))
        raise Postpone(0)

    seen: list[str] = []
    payloads = """SELECT string_agg(coalesce(convert_from(payload, 'UTF8'), 'none'), ' ' ORDER BY id)
        FROM inbox.sequenced_message WHERE message_type = 'mail'"""
    consumer, mail = stack.consumer("plain", handle), stack.consumer("mail", stack.book)
    assert stack.run(consumer.process(given)) == "postponed"
    until(lambda: [stack.run(consumer.process(it)) for it in stack.run(consumer.poll(1))])
    assert seen == ["new new none old"] * 2


@mark.parametrize("is_bulk", [False, True])
def test_only_the_debug_log_has_the_text_of_an_error(stack: Stack, is_bulk: bool, caplog: LogCaptureFixture) -> None:
    async def handle(db: Any, given: object) -> None:
        raise RuntimeError from ValueError(secret)

    secret = "4111-1111"
    caplog.set_level(logging.DEBUG, "sequential_inbox")
    consumer = (stack.bulk_consumer if is_bulk else stack.consumer)("plain", handle, batch_size=4)
    stack.run(consumer.process_batch(messages()))
    assert [it.levelno for it in caplog.records if secret in it.getMessage()] == [logging.DEBUG] * 5


def test_an_invalid_message_fails_the_transaction_of_the_caller(stack: Stack) -> None:
    async def put() -> None:
        async with stack.transaction() as db:
            await settled(consumer.put(Message(None), within=db))

    consumer = stack.consumer("plain", stack.book)
    with raises(Exception, match="id must not be null"):
        stack.run(put())
    assert stored() == []
    stack.run(consumer.put(Message(None)))
    assert value("SELECT count(*) FROM inbox.inbox_messages") == 1


@mark.parametrize("name", NAMES)
def test_a_statement_is_cancelled_at_its_deadline(name: str) -> None:
    with started(name) as own:
        check_deadline(lambda: own.run(own.consumer("plain", own.book).poll(1)), can_cancel=name not in WITH_PSYCOPG2)


def test_put_replaces_a_dead_connection(stack: Stack) -> None:
    async def name_it() -> None:
        async with stack.transaction() as db:
            await stack.execute(db, "SET application_name = doomed")

    stack.run(name_it())
    disconnect("doomed")
    stack.run(stack.consumer("plain", stack.book).put(Message("m")))
    assert stored() == ["m"]


@mark.parametrize("name", [it for it in NAMES if it not in WITH_PSYCOPG2])
def test_an_interruption_cancels_no_commit(name: str) -> None:
    """Ctrl-C makes asyncio's runner cancel its task. psycopg2 cannot be interrupted."""

    def interrupt() -> None:
        until(lambda: sessions("wait_event = 'advisory'"))
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

    with at_commit("pg_advisory_xact_lock(1)"), started(name) as own, closing(psycopg2.connect("")) as db:
        db.cursor().execute("SELECT pg_advisory_xact_lock(1)")
        threading.Thread(target=interrupt).start()
        with raises(KeyboardInterrupt):
            own.run(own.consumer("plain", own.book).process(Message("m")))
        assert own.run(own.consumer("other", own.book).poll(1)) == []
    assert ledger() == ["m"]


@mark.parametrize("name", [it for it in NAMES if it != "asyncpg"])  # that driver discards the server's last message
@mark.parametrize("has_statement", [True, False])
def test_the_error_names_the_timeout_that_has_ended_the_session(name: str, has_statement: bool) -> None:
    async def handle(db: Any, message: Message) -> None:
        pid = await own.execute(db, "SELECT pg_backend_pid()")
        await own.execute(db, "SET LOCAL idle_in_transaction_session_timeout = 200")
        wait = partial(until, lambda: not sessions(f"pid = {pid}"))
        await settled(asyncio.to_thread(wait) if own.runner else wait())
        if has_statement:
            await own.book(db, message)

    with started(name) as own:
        assert own.run(own.consumer("plain", handle).process(Message("m"))) == "retry"
    assert "idle-in-transaction" in last_error()


@mark.parametrize("batch_size", [1, 4])
def test_each_run_gets_the_headers_as_delivered(stack: Stack, batch_size: int) -> None:
    async def handle(db: Any, message: Message) -> None:
        assert (message.headers or {}).pop("account") == "7" and message.id != "d"

    given = [Message(it, headers={"account": "7"}) for it in "abcd"]
    outcomes = stack.run(stack.consumer("plain", handle, batch_size=batch_size).process_batch(given))
    assert (outcomes, given[0].headers) == (["processed"] * 3 + ["retry"], {"account": "7"})


@mark.parametrize("name", [it for it in NAMES if it not in ("django", "asyncpg")])  # these two always use UTF-8
def test_a_header_can_have_a_character_that_the_client_encoding_lacks(name: str) -> None:
    async def handle(db: Any, given: list[Message]) -> None:
        assert await own.execute(db, "SHOW client_encoding") == "LATIN1"

    headers = {"price": "5 €"}
    with patch.dict("os.environ", PGCLIENTENCODING="LATIN1"), started(name) as own:
        consumer = own.bulk_consumer("plain", handle)
        assert own.run(consumer.process_batch(Message(it, headers=headers) for it in "ab")) == ["processed"] * 2
        own.run(consumer.put(Message("stored", headers=headers)))
        assert [it.headers for it in own.run(consumer.poll(1))] == [headers]


def test_a_poll_gets_each_payload_once(stack: Stack) -> None:
    async def query(*arguments: Any) -> Any:
        rows.extend(await query_in_time(*arguments))
        return rows

    rows: list[Any] = []
    consumer = stack.consumer("plain", stack.book)
    payloads = {"text": "€ \\x41".encode(), "empty": b"", "bytes": b"\xff", "nul": b"\0", "tombstone": None}
    for id, payload in payloads.items():
        stack.run(consumer.put(Message(id, payload=payload, message_key=b"key")))
    with patch("sequential_inbox._inbox.calls.query_in_time", query):
        due = stack.run(consumer.poll(9))
    assert {it.id: it.payload for it in due} == payloads
    assert {it.id: it.payload_text for it in due if it.payload_text is not None} == {"text": "€ \\x41", "empty": ""}
    assert {type(it) for message in due for it in (message.payload, message.message_key)} == {bytes, type(None)}
    assert all(None in row[2:4] for row in rows)


@fixture
def variables() -> Iterator[WeakSet[threading.Event]]:
    """They must be freed without the cycle collector, which a large payload does not hasten."""
    gc.disable()
    try:
        with patch("logging.Logger.handle"):  # pytest keeps the records of the log
            yield WeakSet()
    finally:
        gc.enable()


@mark.parametrize("timeout", [None, NEVER])
def test_the_variables_of_a_failed_handler_are_freed(
    stack: Stack, variables: WeakSet[threading.Event], timeout: timedelta | None
) -> None:
    async def handle(db: Any, message: Message) -> None:
        variables.add(_document := threading.Event())
        raise {"a": ValueError, "b": Permanent}.get(message.id or "", lambda: Postpone(60))()

    consumer = stack.consumer("plain", handle, timeout=timeout, batch_size=4)
    assert stack.run(consumer.process_batch(messages())) == ["retry", "dead_letter", "postponed", "postponed"]
    until(lambda: not variables)


def test_the_variables_of_an_abandoned_handler_are_freed(stack: Stack, variables: WeakSet[threading.Event]) -> None:
    release, has_ended = threading.Event(), threading.Event()

    async def handle(db: Any, message: Message) -> None:
        variables.add(_document := threading.Event())
        try:
            if stack.runner:
                await asyncio.Event().wait()
            release.wait(PATIENCE)
            raise ValueError
        finally:
            has_ended.set()

    def is_freed() -> bool:
        if stack.runner:
            stack.runner.run(asyncio.sleep(0))
        return has_ended.is_set() and not variables

    assert stack.run(stack.consumer("plain", handle, timeout=TIMEOUT).process(Message("m"))) == "retry"
    release.set()
    until(is_freed)


def test_a_missing_sequence_is_told_from_an_error_with_its_words(stack: Stack) -> None:
    async def imitate() -> None:
        async with stack.transaction() as db:
            await stack.execute(db, "DO $$BEGIN RAISE undefined_object USING MESSAGE = 'it is not declared'; END$$")

    message = Message("m", "context", headers={"kafka_record": "orders-0@0"})
    with raises(Exception, match="is not declared") as ours:
        stack.run(stack.consumer("plain", stack.book).process(message))
    with raises(Exception, match="is not declared") as other:
        stack.run(imitate())
    note_record(other.value, message.headers)
    assert (lacks_sequence(ours.value), lacks_sequence(other.value)) == (True, False)
