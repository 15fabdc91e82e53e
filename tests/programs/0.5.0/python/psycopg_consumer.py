"""A consumer with psycopg 3. The pool replaces dead connections."""

from collections.abc import Callable
from typing import NamedTuple

from psycopg import Connection
from psycopg_pool import ConnectionPool

MESSAGE = '%s, %s, %s, %b, type => %s, "position" => %s'
TAKE = f"SELECT inbox.inbox_take({MESSAGE})"
FAIL = f"SELECT inbox.inbox_record_failure({MESSAGE}, error => %s, sqlstate => %s)"
POLL = 'SELECT id, context, payload, type, "position" FROM inbox.inbox_poll(%s, max_messages => 10)'


class Message(NamedTuple):
    consumer: str
    id: str | None
    context: str | None
    payload: bytes | None
    type: str | None = None
    position: int | None = None


Handler = Callable[[Connection, Message], None]


def without_nul(*values: object) -> list[object]:
    """PostgreSQL rejects text with a NUL character."""
    return [it.replace("\0", "\ufffd") if isinstance(it, str) else it for it in values]


def process(pool: ConnectionPool, message: Message, handle: Handler) -> None:
    """Acknowledge the message if this returns. If it raises, repeat it before the next message."""
    try:
        with pool.connection() as db, db.transaction():
            if db.execute(TAKE, without_nul(*message)).fetchall()[0][0]:
                handle(db, message)
                db.execute("SELECT inbox.inbox_done()")
    except Exception as error:
        with pool.connection() as db, db.transaction():
            db.execute(FAIL, without_nul(*message, repr(error), getattr(error, "sqlstate", None)))


def drain(pool: ConnectionPool, consumer: str, handle: Handler) -> None:
    """Processes stored messages until none is due. Call it every second, also after an error."""
    while True:
        with pool.connection() as db, db.transaction():
            rows = db.execute(POLL, [consumer]).fetchall()
        if not rows:
            return
        for row in rows:
            process(pool, Message(consumer, *row), handle)
