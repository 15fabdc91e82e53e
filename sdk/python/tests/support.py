"""What the tests share. It uses psycopg2, so that those of Django and SQLAlchemy can run without psycopg 3."""

import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import timedelta
from functools import cache
from importlib.util import find_spec
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import psycopg2
from pytest import raises
from sequential_inbox import Message

BOOK = "INSERT INTO ledger (message_id) VALUES (%s)"
HAS_PSYCOPG = find_spec("psycopg") is not None
PATIENCE = 120
TIMEOUT = timedelta(seconds=1)  # only for handlers that hang until the test releases them
NEVER = timedelta(hours=1)

# A busy machine would fail batches for their slow handlers. The conformance suite has those.
patch("sequential_inbox._processing.batches.time", SimpleNamespace(monotonic=lambda: 0)).start()


def book(db: Any, message: Message) -> None:
    db.execute(BOOK, [message.id])


@cache
def observer() -> Any:
    db = psycopg2.connect("")
    db.autocommit = True
    return db


def execute(sql: str) -> Any:
    with observer().cursor() as cursor:
        cursor.execute(sql)
        return cursor.description and cursor.fetchall()


def value(query: str) -> Any:
    return execute(query)[0][0]


def stored() -> Any:
    return value("SELECT ARRAY(SELECT idempotence_id FROM inbox.inbox_messages WHERE state <> 'PROCESSED' ORDER BY 1)")


def ledger() -> Any:
    return value("SELECT ARRAY(SELECT message_id FROM ledger ORDER BY entry)")


def last_error(condition: str = "true") -> Any:
    return value(f"SELECT last_error FROM inbox.inbox_messages WHERE {condition} ORDER BY id DESC LIMIT 1")


def skip_backoff() -> None:
    execute("UPDATE inbox.sequenced_message SET next_attempt_at = now() WHERE state = 'FAILED'")


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def check_basics(process: Callable[[Message], object], drain: Callable[[], object]) -> None:
    """An early message, a failure and a duplicate. The handler books each message, and fails at the attempt 0 of `one`."""
    one, two = Message("one", "a", position=1), Message("two", "a", position=2)
    assert [process(it) for it in (two, one, one)] == ["not_taken", "retry", "not_taken"]
    assert ledger() == [] and "the first attempt" in last_error()
    skip_backoff()
    drain()
    assert process(two) == "not_taken"
    assert ledger() == ["one", "two"]


def fail_once(message: Message) -> None:
    if (message.id, message.attempts) == ("one", 0):
        raise ValueError("the first attempt")


def drain(consumer: Any) -> None:
    while due := consumer.poll(1):
        consumer.process(due[0])


def messages(ids: Sequence[str] = "abcd") -> list[Message]:
    """Four of them share a transaction in a new consumer."""
    return [Message(it) for it in ids]


def transactions() -> Any:
    return value("SELECT count(DISTINCT xmin::text) FROM ledger")


def sessions(condition: str) -> Any:
    return value(f"SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND {condition}")


def disconnect(application: str) -> None:
    assert value(f"""SELECT bool_and(pg_terminate_backend(pid, {PATIENCE * 1000})) FROM pg_stat_activity
                     WHERE application_name = '{application}' AND datname = current_database()""")


@contextmanager
def at_commit(expression: str) -> Iterator[None]:
    """Evaluates it in each COMMIT that has booked something. The end of the block waits for those."""
    execute(f"""CREATE FUNCTION late() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM {expression}; RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER late AFTER INSERT ON ledger INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION late()""")
    try:
        yield
    finally:
        execute("DROP FUNCTION late CASCADE")


def check_deadline(poll: Callable[[], object], can_cancel: bool = True) -> None:
    """A poll that waits for a lock must fail, and leave no session waiting. The next one must get a working connection."""

    def late_shutdown(connection: socket.socket, how: int) -> None:
        time.sleep(0.3)  # lets a cancel that is already on its way arrive first
        shutdown(connection, how)

    # With the default lease, the poll gets one second.
    shutdown, late = socket.socket.shutdown, patch("socket.socket.shutdown", late_shutdown)
    with closing(psycopg2.connect("")) as db, patch("sequential_inbox._inbox.patience.MARGIN_SECONDS", -29), late:
        db.cursor().execute("LOCK inbox.sequenced_message")
        with raises(Exception, match="cancel|closed|lost|EOF"):
            poll()
        until(lambda: not can_cancel or not sessions("wait_event_type = 'Lock'"))
    assert poll() == []


def check_values_in_a_batch(new_consumer: Callable[[], Any], run: Callable[[Any], object] = lambda it: it) -> None:
    """The messages are early, so the inbox stores them. Each driver has its own way to send arrays."""
    stored = "array_agg((position, payload, is_tombstone, label, message_key, headers)::text ORDER BY position)"
    lists = [[
        Message("NULL", payload=b"\0\\", type="label", position=2),
        Message('{"', payload_text="\\x41 %s :a", message_key=b"\xff", position=3),
        Message("'", payload_text="\0", headers={"a": '"\\'}, position=2**40),
        Message("tombstone", position=5),
    ], [Message(str(it), position=it) for it in range(2, 6)]]
    for number, given in enumerate(lists):
        one, many = ([replace(it, id=f"{way}{number}{it.id}", context=f"{way}{number}") for it in given] for way in "ab")
        assert run(new_consumer().process_batch(many)) == [run(new_consumer().process(it)) for it in one]
        rows = "FROM inbox.sequenced_message WHERE idempotence_id LIKE"
        assert value(f"SELECT {stored} {rows} 'a{number}%'") == value(f"SELECT {stored} {rows} 'b{number}%'")
        assert value(f"SELECT (count(*), count(DISTINCT xmin::text))::text {rows} 'b{number}%'") == "(4,1)"
