"""What the tests share."""

import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import psycopg
from sequential_inbox import Message

BOOK = "INSERT INTO ledger (message_id) VALUES (%s)"
PATIENCE = 120
TIMEOUT = timedelta(seconds=1)  # only for handlers that hang until the test releases them
NEVER = timedelta(hours=1)


def book(db: psycopg.Connection, message: Message) -> None:
    db.execute(BOOK, [message.id])


def value(query: str) -> Any:
    with psycopg.connect() as db:
        return db.execute(query).fetchall()[0][0]


def ledger() -> Any:
    return value("SELECT ARRAY(SELECT message_id FROM ledger ORDER BY entry)")


def last_error() -> Any:
    return value("SELECT last_error FROM inbox.inbox_messages ORDER BY id DESC LIMIT 1")


def skip_backoff() -> None:
    with psycopg.connect() as db:
        db.execute("UPDATE inbox.sequenced_message SET next_attempt_at = now() WHERE state = 'FAILED'")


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
