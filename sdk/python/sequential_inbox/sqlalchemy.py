"""The consumers for SQLAlchemy, with psycopg or asyncpg. The handler gets a session and the message."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import NamedTuple
from weakref import WeakKeyDictionary

from sqlalchemy import Engine
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession
from sqlalchemy.orm import Session

from . import _message
from ._consumers import Async, Blocking
from ._deadline import Deadline
from ._running import Running
from ._sessions import begin
from ._transaction import Transaction
from ._values import wrong_type

__all__ = ["AsyncConsumer", "Consumer", "Message", "drain", "process"]


# The fields of a dataclass begin with those of its last base, so these two make `engine` the first argument.
@dataclass
class _WithEngine:
    engine: Engine


@dataclass
class _WithAsyncEngine:
    engine: AsyncEngine


@dataclass
class Consumer(Blocking[Callable[[Session, _message.Message], object]], _WithEngine):
    """Consumer(engine, name, handle, …) takes a sequential_inbox.Message, and works like sequential_inbox.Consumer."""

    def __post_init__(self) -> None:
        super().__post_init__()
        _check_engine(self.engine, Engine)

    @asynccontextmanager
    async def _begin(self, deadline: Deadline) -> AsyncIterator[Transaction]:
        with self.engine.connect() as connection:
            async with begin(self.engine, connection, deadline) as transaction:
                yield transaction


@dataclass
class AsyncConsumer(Async[Callable[[AsyncSession, _message.Message], Awaitable[object]]], _WithAsyncEngine):
    """AsyncConsumer(engine, name, handle, …) is a Consumer for asyncio."""

    def __post_init__(self) -> None:
        super().__post_init__()
        _check_engine(self.engine, AsyncEngine)

    @asynccontextmanager
    async def _begin(self, deadline: Deadline) -> AsyncIterator[Transaction]:
        async with self.engine.connect() as connection:
            assert connection.sync_connection is not None
            async with begin(self.engine, connection.sync_connection, deadline) as transaction:
                yield transaction


def _check_engine(engine: Engine | AsyncEngine, expected: type[Engine | AsyncEngine]) -> None:
    if not isinstance(engine, expected):
        raise wrong_type("engine", f"an {expected.__name__}", engine)
    if engine.driver not in ("psycopg", "asyncpg"):
        raise ValueError(f"the engine's driver must be psycopg or asyncpg, not {engine.driver}")


class Message(NamedTuple):
    """The message of process() and drain(), which remain from version 0.6.0. New code uses AsyncConsumer."""

    consumer: str
    id: str | None
    context: str | None
    payload: bytes | None
    type: str | None = None
    position: int | None = None


Handler = Callable[[AsyncSession, Message], Awaitable[object]]

_running: WeakKeyDictionary[Engine, Running] = WeakKeyDictionary()
_one_at_a_time = asyncio.Lock()


async def process(engine: AsyncEngine, message: Message, handle: Handler) -> _message.Outcome:
    """Acknowledge the message if this returns. If it raises, repeat it before the next message."""
    converted = _message.Message(message.id, message.context, message.payload, type=message.type, position=message.position)
    return await _consumer(engine, message.consumer, handle).process(converted)


async def drain(engine: AsyncEngine, consumer: str, handle: Handler) -> None:
    """Processes stored messages until none is due. Call it every second, also after an error."""
    inbox = _consumer(engine, consumer, handle)
    while True:
        # A crash counts against each message that was polled `alone`, so a process must never hold two of them.
        async with _one_at_a_time:
            if not (due := await inbox.poll(1)):
                return
            await inbox.process(due[0])


def _consumer(engine: AsyncEngine, name: str, handle: Handler) -> AsyncConsumer:
    def convert(session: AsyncSession, it: _message.Message) -> Awaitable[object]:
        return handle(session, Message(name, it.id, it.context, it.payload, it.type, it.position))

    consumer = AsyncConsumer(engine, name, convert)
    consumer._running = _running.setdefault(engine.sync_engine, Running())
    return consumer
