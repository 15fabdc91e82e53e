"""What all adapters do with the connections of psycopg and asyncpg."""

import asyncio
import selectors
import socket
import threading
from contextlib import suppress
from importlib import import_module
from typing import Any

from psycopg import AsyncConnection, Connection, Error
from psycopg.pq import PollingStatus, TransactionStatus
from psycopg.pq.abc import PGcancelConn

CANCEL_SECONDS = 5
LOCK_SECONDS = 1

Psycopg = Connection[Any] | AsyncConnection[Any]


async def begin_now(db: Psycopg) -> None:
    """Sends the BEGIN that psycopg would send before the first statement, which may have no deadline.

    If the connection is dead, that statement fails too, and with an error that the ORM has seen.
    """
    with suppress(Error):
        if isinstance(db, Connection):
            with db.lock:
                db.wait(db._start_query())
        else:
            async with db.lock:
                await db.wait(db._start_query())


def is_in_transaction(db: Psycopg) -> bool:
    return db.pgconn.transaction_status == TransactionStatus.INTRANS


def cut(db: Psycopg) -> None:
    """Makes the running statement fail, and the pool discard the connection. It waits for nothing, in any thread."""
    with suppress(Error):  # libpq before version 17 cannot do it
        threading.Thread(target=send_cancel, args=[db.pgconn.cancel_conn()], daemon=True).start()
    shut_down(db.fileno())


def cut_asyncpg(db: Any) -> None:
    """Its terminate() sends no cancel, and its close() waits for the server."""

    async def cancel() -> None:
        with suppress(Exception):
            send, loop = import_module("asyncpg.connect_utils")._cancel, asyncio.get_running_loop()
            keys = {"backend_pid": protocol.backend_pid, "backend_secret": protocol.backend_secret}
            await asyncio.wait_for(send(loop=loop, addr=db._addr, params=db._params, **keys), CANCEL_SECONDS)

    protocol = db._protocol  # the connection forgets it when it is closed
    threading.Thread(target=asyncio.run, args=[cancel()], daemon=True).start()
    shut_down(db._transport.get_extra_info("socket").fileno())


def send_cancel(request: PGcancelConn) -> None:
    """Connection.cancel_safe() would need the connection, which its owner is about to close."""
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


def shut_down(descriptor: int) -> None:
    """Unlike closing the socket, this wakes whoever waits for it."""
    with suppress(OSError), socket.socket(fileno=socket.dup(descriptor)) as copy:
        copy.shutdown(socket.SHUT_RDWR)


async def disconnect(db: Psycopg) -> None:
    """Ends a session that another thread or task may be using."""
    with suppress(Error):  # without a cancel, the server would notice the closed socket only after the statement
        if isinstance(db, Connection):
            db.cancel_safe(timeout=CANCEL_SECONDS)
        else:
            await db.cancel_safe(timeout=CANCEL_SECONDS)
    with suppress(Error):
        shut_down(db.fileno())
    # Let the others leave libpq before we free its memory. A handler that hangs in a COPY block keeps the lock, but is
    # not in libpq.
    if isinstance(db, Connection):
        if db.lock.acquire(timeout=LOCK_SECONDS):
            db.lock.release()
    else:
        with suppress(TimeoutError):
            async with asyncio.timeout(LOCK_SECONDS), db.lock:
                pass
    db.pgconn.finish()
