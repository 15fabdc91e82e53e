"""The operations on a driver's connection that the consumers for psycopg, Django and SQLAlchemy share.

A tracer may have replaced the connection with a proxy, so nothing here depends on its type().
"""

import os
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Protocol

from ..isolation import Isolation

CANCEL_SECONDS = 5
LOGIN_SECONDS = 130  # the default of psycopg 3


class Driver(Protocol):
    can_cancel: bool  # whether cut() can also cancel the statement in the server

    async def begin(self, isolation: Isolation | None) -> None:
        """Sends now the BEGIN that the driver would send before the first statement, if the driver allows that.

        It ignores a dead connection: the first statement then fails too, and with an error that the ORM has seen. If it
        does raise, the connection's state is unknown, and the caller must discard it.
        """

    def can_commit(self) -> bool:
        """Returns whether the driver's commit would really end a transaction that was already open before our BEGIN."""

    async def send_rollback(self) -> None:
        """Sends a ROLLBACK and no BEGIN, although the driver knows of no transaction."""

    def in_transaction(self) -> bool:
        """Is also true for a failed transaction, which a rollback to a savepoint can still rescue."""

    def is_intact(self) -> bool:
        """Returns false if the driver knows that the transaction has ended or failed."""

    def cut(self, cancels: bool) -> None:
        """Makes the running statement fail, and the pool discard the connection. Any thread can call it, and it never
        waits.

        With `cancels`, it also cancels the statement in the server, but only after it has shut the socket down. Otherwise
        the rollback could still succeed, and the pool would keep a dead connection.
        """

    def forbid_cancel(self) -> Callable[[], None]:
        """Makes Ctrl-C or a cancelled task close the connection, instead of sending a cancel request.

        That protects a COMMIT, which reports success if it is cancelled while it waits for a standby. Call the result to
        undo it.
        """

    async def disconnect(self) -> None:
        """Prepares the ORM's close() of a connection that another thread or task may be using."""


def lacks_login_limit(driver: str, options: Mapping[str, object]) -> bool:
    """Returns whether a login that gets no answer would wait for ever. Only psycopg2 has no limit by default."""
    has_own = "connect_timeout" in options or "connect_timeout" in str(options.get("dsn")) or "PGCONNECT_TIMEOUT" in os.environ
    return driver == "psycopg2" and not has_own


def shut_down(descriptor: int) -> None:
    """Unlike closing the socket, this wakes whoever waits for it."""
    with suppress(OSError), socket.socket(fileno=socket.dup(descriptor)) as copy:
        copy.shutdown(socket.SHUT_RDWR)
