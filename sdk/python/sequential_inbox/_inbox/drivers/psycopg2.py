"""The Driver for psycopg2."""

import socket
from collections.abc import Callable
from contextlib import suppress

from psycopg2 import Error, extensions

from ..isolation import Isolation
from .base import CANCEL_SECONDS, shut_down

NO_TRANSACTION = extensions.TRANSACTION_STATUS_IDLE, extensions.TRANSACTION_STATUS_UNKNOWN


class Psycopg2:
    can_cancel = False  # a cancel would stop all threads until the server, which seems silent, has answered

    def __init__(self, db: extensions.connection) -> None:
        self.db = db

    async def begin(self, isolation: Isolation | None) -> None:
        """psycopg2 sends BEGIN only together with a statement, so without an isolation level, this does nothing."""
        if isolation:
            with suppress(Error), self.db.cursor() as cursor:
                cursor.execute(f"SET TRANSACTION ISOLATION LEVEL {isolation}")

    def can_commit(self) -> bool:
        return self.is_intact()

    async def send_rollback(self) -> None:
        own, self.db.autocommit = self.db.autocommit, True
        try:
            with self.db.cursor() as cursor:
                cursor.execute("ROLLBACK")
        finally:
            self.db.autocommit = own

    def in_transaction(self) -> bool:
        return self.db.status == extensions.STATUS_BEGIN and self.db.info.transaction_status not in NO_TRANSACTION

    def is_intact(self) -> bool:
        return self.db.info.transaction_status == extensions.TRANSACTION_STATUS_INTRANS

    def cut(self, cancels: bool) -> None:
        shut_down(self.db.fileno())

    def forbid_cancel(self) -> Callable[[], None]:
        return lambda: None

    async def disconnect(self) -> None:
        with suppress(Error, OSError):
            if self.db.info.transaction_status == extensions.TRANSACTION_STATUS_ACTIVE:
                check_reachable(self.db.fileno())
                self.db.cancel()
        with suppress(Error):
            shut_down(self.db.fileno())
        self.db.close()  # this waits until other threads have left libpq


def check_reachable(descriptor: int) -> None:
    """Raises OSError if the server of this socket has vanished.

    Call it before psycopg2's cancel(), which has no timeout, and stops all threads while it waits.
    """
    with socket.socket(fileno=socket.dup(descriptor)) as copy, socket.socket(copy.family) as probe:
        probe.settimeout(CANCEL_SECONDS)
        probe.connect(copy.getpeername())
        probe.shutdown(socket.SHUT_WR)
        probe.recv(1)  # PostgreSQL closes its side, and logs no error
