"""A consumer with Django and psycopg 3. The handler uses the ORM on the default database."""

import logging
from collections.abc import Callable
from threading import Lock
from typing import Any, NamedTuple

from django.db import connection, transaction

MESSAGE = '%s, %s, %s, %s, type => %s, "position" => %s'
TAKE = f"SELECT inbox.inbox_take({MESSAGE})"
FAIL = f"SELECT inbox.inbox_record_failure({MESSAGE}, error => %s, sqlstate => %s)"
POLL = 'SELECT id, context, payload, type, "position" FROM inbox.inbox_poll(%s, max_messages => 10)'

log = logging.getLogger(__name__)
one_at_a_time = Lock()


class Message(NamedTuple):
    consumer: str
    id: str | None
    context: str | None
    payload: bytes | None
    type: str | None = None
    position: int | None = None


def query(sql: str, *values: str | bytes | int | None) -> list[tuple[Any, ...]]:
    with connection.cursor() as cursor:
        # PostgreSQL rejects text with a NUL character.
        cursor.execute(sql, [it.replace("\0", "\ufffd") if isinstance(it, str) else it for it in values])
        return list(cursor)


def process(message: Message, handle: Callable[[Message], None]) -> None:
    """Acknowledge the message if this returns. If it raises, repeat it before the next message."""
    try:
        # Without durable, an outer transaction would turn this into a savepoint that commits nothing.
        with transaction.atomic(durable=True):
            if query(TAKE, *message)[0][0]:
                handle(message)
                query("SELECT inbox.inbox_done()")  # raises after set_rollback(True), which atomic() would obey in silence
    except Exception as error:
        # If the rollback found the connection dead, Django has closed it and now opens another.
        with transaction.atomic(durable=True):
            result = query(FAIL, *message, repr(error), getattr(error.__cause__, "sqlstate", None))[0][0]
        # The error's text can quote the payload. inbox_messages.last_error has it.
        log.warning("%s: message %r failed with %s: %s", message.consumer, message.id, type(error).__name__, result)


def drain(consumer: str, handle: Callable[[Message], None]) -> None:
    """Processes stored messages until none is due. Call it every second, also after an error."""
    while True:
        # A crash counts against each message that was polled `alone`, so a process must never hold two of them.
        with one_at_a_time:
            with transaction.atomic(durable=True):
                rows = query(POLL, consumer)
            if not rows:
                return
            for row in rows:
                process(Message(consumer, *row), handle)
