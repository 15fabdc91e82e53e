"""Counts the round trips of each driver, on a relay between it and the server."""

from collections.abc import Iterator
from unittest.mock import patch

from psycopg import OperationalError, connect
from pytest import LogCaptureFixture, fixture, mark, raises
from sequential_inbox import Message, install

from conftest import INBOX_SQL
from relay import Relay, relayed
from stacks import NAMES, started
from support import execute, last_error, ledger, messages


@fixture
def relay() -> Iterator[Relay]:
    with relayed() as it:
        yield it


@mark.parametrize("name", NAMES)
def test_process_needs_five_statements_and_round_trips(relay: Relay, name: str) -> None:
    """One of them is the handler's. The first messages also prepare the statements."""

    async def handle(db: object, message: Message) -> None:
        await stack.book(db, Message("same"))

    with started(name) as stack:
        consumer = stack.consumer("plain", handle)
        stack.run(consumer.process_batch(messages("abcdefghij")))
        relay.trips = relay.statements = 0
        assert stack.run(consumer.process(Message("counted"))) == "processed"
        assert (relay.trips, relay.statements) == (5, 5)


@mark.parametrize("name", NAMES)
def test_a_commit_that_fails_is_a_failure(relay: Relay, name: str) -> None:
    """Without the ROLLBACK, Pgpool-II would refuse the BEGIN for recording it."""
    execute("ALTER TABLE ledger ADD CONSTRAINT once UNIQUE (message_id) INITIALLY DEFERRED")
    try:
        with started(name) as stack:
            outcomes = [stack.run(stack.consumer(it, stack.book).process(Message("m"))) for it in ("first", "second")]
    finally:
        execute("ALTER TABLE ledger DROP CONSTRAINT once")
    assert (outcomes, ledger()) == (["processed", "retry"], ["m"]) and "once" in last_error()
    assert relay.commands[-5:] == [b"BEGIN", b"COMMIT", b"ROLLBACK", b"BEGIN", b"COMMIT"]


@mark.parametrize("name", NAMES)
def test_the_begin_before_a_take_has_a_deadline(relay: Relay, name: str, caplog: LogCaptureFixture) -> None:
    with started(name) as stack, patch("sequential_inbox._inbox.deadline.PROMPT_SECONDS", 3):
        consumer = stack.consumer("plain", stack.book)
        assert stack.run(consumer.process(Message("first"))) == "processed"
        relay.swallows_begin = True
        assert stack.run(consumer.process(Message("m"))) == "postponed"
    assert "before the deadline" in caplog.text


def test_install_notices_a_silent_connection(relay: Relay) -> None:
    relay.swallows_begin = True
    script = patch("sequential_inbox._inbox.install.files", lambda _: INBOX_SQL.parent)  # only a built package has the file
    with script, connect() as db, patch("sequential_inbox._inbox.deadline.PROMPT_SECONDS", 0), raises(OperationalError):
        install(db)
