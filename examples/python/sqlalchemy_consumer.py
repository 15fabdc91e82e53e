"""A consumer with SQLAlchemy and asyncpg. The engine's pool replaces dead connections."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession

MESSAGE = ':consumer, :id, :context, :payload, type => :type, "position" => :position'
TAKE = text(f"SELECT inbox.inbox_take({MESSAGE})")
FAIL = text(f"SELECT inbox.inbox_record_failure({MESSAGE}, error => :error, sqlstate => :sqlstate)")
POLL = text('SELECT id, context, payload, type, "position" FROM inbox.inbox_poll(:consumer, max_messages => 10)')

log = logging.getLogger(__name__)
one_at_a_time = asyncio.Lock()


class Message(NamedTuple):
    consumer: str
    id: str | None
    context: str | None
    payload: bytes | None
    type: str | None = None
    position: int | None = None


Handler = Callable[[AsyncSession, Message], Awaitable[None]]


def without_nul(**values: object) -> dict[str, object]:
    """PostgreSQL rejects text with a NUL character."""
    return {name: it.replace("\0", "\ufffd") if isinstance(it, str) else it for name, it in values.items()}


async def process(engine: AsyncEngine, message: Message, handle: Handler) -> None:
    """Acknowledge the message if this returns. If it raises, repeat it before the next message."""
    try:
        async with AsyncSession(engine) as session, session.begin():
            if await session.scalar(TAKE, without_nul(**message._asdict())):
                await handle(session, message)
                await session.execute(text("SELECT inbox.inbox_done()"))  # raises after session.rollback() or close()
    except Exception as error:
        sqlstate = getattr(error.__cause__, "sqlstate", None)
        async with engine.begin() as db:
            result = await db.scalar(FAIL, without_nul(**message._asdict(), error=repr(error), sqlstate=sqlstate))
        # The error's text can quote the payload. inbox_messages.last_error has it.
        log.warning("%s: message %r failed with %s: %s", message.consumer, message.id, type(error).__name__, result)


async def drain(engine: AsyncEngine, consumer: str, handle: Handler) -> None:
    """Processes stored messages until none is due. Call it every second, also after an error."""
    while True:
        # A crash counts against each message that was polled `alone`, so a process must never hold two of them.
        async with one_at_a_time:
            async with engine.begin() as db:
                rows = (await db.execute(POLL, {"consumer": consumer})).all()
            if not rows:
                return
            for row in rows:
                await process(engine, Message(consumer, *row), handle)
