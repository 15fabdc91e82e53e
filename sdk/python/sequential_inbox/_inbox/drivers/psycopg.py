"""The Driver for psycopg 3, blocking or async."""

import asyncio
import selectors
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any, Self

from psycopg import AsyncConnection, ClientCursor, Connection, Cursor, Error
from psycopg.pq import PollingStatus, TransactionStatus
from psycopg.pq.abc import PGcancelConn

from ..._libraries import psycopg as private
from ..isolation import Isolation
from .base import CANCEL_SECONDS, shut_down

LOCK_SECONDS = 1
NO_TRANSACTION = TransactionStatus.IDLE, TransactionStatus.UNKNOWN


class Psycopg:
    can_cancel = True

    def __init__(self, db: Connection[Any] | AsyncConnection[Any]) -> None:
        self.db = db

    def beginning_at(self, isolation: Isolation | None) -> AbstractContextManager[None]:
        """Makes a BEGIN within the block set this isolation level.

        psycopg's public isolation_level is of no use here, because we could not reset it before the callbacks that follow
        the commit.
        """
        return private.beginning_with(self.db, f"BEGIN ISOLATION LEVEL {isolation}") if isolation else nullcontext()

    async def begin(self, isolation: Isolation | None) -> None:
        with suppress(Error), self.beginning_at(isolation):
            await private.send_begin(self.db)

    def can_commit(self) -> bool:
        return self.is_intact() and not private.is_in_transaction_block(self.db)

    async def send_rollback(self) -> None:
        await private.send_rollback(self.db)

    def in_transaction(self) -> bool:
        return self.db.pgconn.transaction_status not in NO_TRANSACTION

    def is_intact(self) -> bool:
        return self.db.pgconn.transaction_status == TransactionStatus.INTRANS

    def cut(self, cancels: bool) -> None:
        request = None
        with suppress(Error):  # libpq before version 17 has no cancel that does not block
            request = self.db.pgconn.cancel_conn() if cancels else None
        shut_down(self.db.fileno())
        if request is not None:
            threading.Thread(target=send_cancel, args=[request], daemon=True).start()

    def forbid_cancel(self) -> Callable[[], None]:
        interruptions: list[BaseException] = []

        def close(**_: object) -> None:
            """psycopg calls it while it handles the interruption."""
            interruptions.append(sys.exception() or KeyboardInterrupt())
            self.db.pgconn.finish()
            raise interruptions[0]

        def allow_cancel() -> None:
            restore()
            if interruptions:  # Django replaces it by an error of the closed connection
                raise interruptions.pop()

        restore = private.replace_cancel(self.db, close)
        return allow_cancel

    async def disconnect(self) -> None:
        db = self.db
        with suppress(Error):  # without a cancel, the server would notice the closed socket only after the statement
            if isinstance(db, Connection):
                db.cancel_safe(timeout=CANCEL_SECONDS)
            else:
                await db.cancel_safe(timeout=CANCEL_SECONDS)
        with suppress(Error):
            shut_down(db.fileno())
        # Wait until other threads or tasks have left libpq, before we free its memory. The wait is limited, because a
        # handler that hangs in a COPY block keeps the lock, although it is not in libpq.
        if isinstance(db, Connection):
            if db.lock.acquire(timeout=LOCK_SECONDS):
                db.lock.release()
        else:
            with suppress(TimeoutError):
                async with asyncio.timeout(LOCK_SECONDS), db.lock:
                    pass
        db.pgconn.finish()


class UnpreparedCursor(Cursor[Any]):
    """Like the ClientCursor that it replaces, it prepares no statement, so it works behind any pooler."""

    def execute(self, query: Any, params: Any = None, **options: Any) -> Self:
        return super().execute(query, params, **options | {"prepare": False})


@contextmanager
def binding_in_server(db: Connection[Any]) -> Iterator[None]:
    """Makes the cursors that the block creates send their parameters apart from the statement."""
    own = db.cursor_factory
    if not isinstance(own, type) or issubclass(own, ClientCursor):
        db.cursor_factory = UnpreparedCursor
    try:
        yield
    finally:
        db.cursor_factory = own


def send_cancel(request: PGcancelConn) -> None:
    """Sends a cancel request. Connection.cancel_safe() would need the connection, which its owner is about to close."""
    events = {PollingStatus.READING: selectors.EVENT_READ, PollingStatus.WRITING: selectors.EVENT_WRITE}
    with suppress(Error, OSError):
        request.start()
        status = PollingStatus.WRITING
        while status in events:
            with selectors.DefaultSelector() as selector:
                selector.register(request.socket, events[status])
                if not selector.select(CANCEL_SECONDS):
                    return
            status = PollingStatus(request.poll())
