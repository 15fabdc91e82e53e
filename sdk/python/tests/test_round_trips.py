"""Counts the round trips of each driver, on a relay between it and the server."""

import os
import re
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from unittest.mock import patch

from django.db import connection
from psycopg import OperationalError, connect
from pytest import LogCaptureFixture, fixture, mark, raises
from sequential_inbox import Message, install

from conftest import INBOX_SQL
from stacks import NAMES, started
from support import execute, last_error, ledger, messages, observer


class Relay:
    """A round trip begins when the client sends after the server has. It swallows one BEGIN if asked to."""

    def __init__(self, listener: socket.socket) -> None:
        self.listener, self.server = listener, (observer().info.host, observer().info.port)
        self.trips, self.has_answer, self.swallows_begin = 0, True, False
        self.commands: list[bytes] = []

    def accept(self) -> None:
        with suppress(OSError):
            while client := self.listener.accept()[0]:
                if self.server[0].startswith("/"):
                    (server := socket.socket(socket.AF_UNIX)).connect(f"{self.server[0]}/.s.PGSQL.{self.server[1]}")
                else:
                    server = socket.create_connection(self.server)
                for arguments in (client, server, True), (server, client, False):
                    threading.Thread(target=self.copy, args=arguments, daemon=True).start()

    def copy(self, source: socket.socket, target: socket.socket, is_request: bool) -> None:
        with source, suppress(OSError):
            while data := source.recv(65_536):
                self.trips += is_request and self.has_answer
                self.has_answer = not is_request
                if is_request:
                    self.commands += re.findall(b"(BEGIN|COMMIT|ROLLBACK)(?: ISOLATION[^;\0]*)?;?\0", data)
                if self.swallows_begin and b"BEGIN" in data:
                    self.swallows_begin = False
                else:
                    target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)


@fixture
def relay() -> Iterator[Relay]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=(it := Relay(listener)).accept, daemon=True).start()
        connection.close()
        with patch.dict(os.environ, PGHOST="127.0.0.1", PGPORT=str(listener.getsockname()[1]), PGSSLMODE="disable"):
            yield it
        connection.close()
        listener.shutdown(socket.SHUT_RDWR)


@mark.parametrize("name", NAMES)
def test_process_needs_five(relay: Relay, name: str) -> None:
    """One of them is the handler's. The first messages also prepare the statements."""

    async def handle(db: object, message: Message) -> None:
        await stack.book(db, Message("same"))

    with started(name) as stack:
        consumer = stack.consumer("plain", handle)
        stack.run(consumer.process_batch(messages("abcdefghij")))
        relay.trips = 0
        assert stack.run(consumer.process(Message("counted"))) == "processed"
        assert relay.trips == 5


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
    with started(name) as stack, patch("sequential_inbox._deadline.PROMPT_SECONDS", 3):
        consumer = stack.consumer("plain", stack.book)
        assert stack.run(consumer.process(Message("first"))) == "processed"
        relay.swallows_begin = True
        assert stack.run(consumer.process(Message("m"))) == "postponed"
    assert "before the deadline" in caplog.text


def test_install_notices_a_silent_connection(relay: Relay) -> None:
    relay.swallows_begin = True
    script = patch("sequential_inbox._install.files", lambda _: INBOX_SQL.parent)  # only a built package has the file
    with script, connect() as db, patch("sequential_inbox._deadline.PROMPT_SECONDS", 0), raises(OperationalError):
        install(db)
