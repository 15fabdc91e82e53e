"""What all adapters do with a driver's connection.

A tracer may have replaced the connection with a proxy, so nothing here depends on its type().
"""

import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

from .._policy import Isolation

CANCEL_SECONDS = 5


class Driver(Protocol):
    can_cancel: bool  # in cut()

    async def begin(self, isolation: Isolation | None) -> None:
        """Sends the BEGIN that the driver would send before the first statement, if it can.

        If the connection is dead, that statement fails too, and with an error that the ORM has seen. If this
        raises, the connection's state is unknown, and the caller must discard it.
        """

    def can_commit(self) -> bool:
        """Returns whether a commit would end the open transaction, which was there before our BEGIN."""

    async def send_rollback(self) -> None:
        """Sends a ROLLBACK and no BEGIN, although the driver knows of no transaction."""

    def in_transaction(self) -> bool:
        """Is also true for a failed transaction, which a rollback to a savepoint can still rescue."""

    def is_intact(self) -> bool:
        """Returns false if the driver knows that the transaction has ended or failed."""

    def cut(self, cancels: bool) -> None:
        """Makes the running statement fail, and the pool discard the connection. It waits for nothing, in any thread.

        It shuts the socket down before it cancels. Otherwise the rollback could still succeed, and the pool would
        keep a dead connection.
        """

    def forbid_cancel(self) -> Callable[[], None]:
        """Until the result is called, Ctrl-C or a cancelled task closes the connection, instead of sending a cancel."""

    async def disconnect(self) -> None:
        """Prepares the ORM's close() of a connection that another thread or task may be using."""


def shut_down(descriptor: int) -> None:
    """Unlike closing the socket, this wakes whoever waits for it."""
    with suppress(OSError), socket.socket(fileno=socket.dup(descriptor)) as copy:
        copy.shutdown(socket.SHUT_RDWR)
