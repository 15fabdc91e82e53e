"""The consumers for SQLAlchemy, with psycopg or asyncpg. The handler gets a session and the message."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar

import psycopg
from sqlalchemy import Engine, text
from sqlalchemy.exc import ResourceClosedError
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.util import greenlet_spawn

from . import _message
from ._consumers import Async, Blocking
from ._psycopg import disconnect
from ._running import Running
from ._transaction import REVOKED, Transaction
from ._values import wrong_type

__all__ = ["AsyncConsumer", "Consumer", "Message", "drain", "process"]

T = TypeVar("T")


# The fields of a dataclass begin with those of its last base, so these two make `engine` the first argument.
@dataclass
class _WithEngine:
    engine: Engine


@dataclass
class _WithAsyncEngine:
    engine: AsyncEngine


@dataclass
class Consumer(Blocking[Callable[[Session, _message.Message], object]], _WithEngine):
    """Consumer(engine, name, handle, …) takes a sequential_inbox.Message, and has the methods of sequential_inbox.Consumer."""

    def __post_init__(self) -> None:
        super().__post_init__()
        _check_engine(self.engine, Engine)

    @asynccontextmanager
    async def _begin(self) -> AsyncIterator[Transaction]:
        with Session(self.engine, close_resets_only=False) as session, session.begin() as root:
            yield _OrmTransaction(session, root)
            root.commit()  # raises if the transaction has ended, which the end of the block would accept in silence


@dataclass
class AsyncConsumer(Async[Callable[[AsyncSession, _message.Message], Awaitable[object]]], _WithAsyncEngine):
    """AsyncConsumer(engine, name, handle, …) is a Consumer for asyncio."""

    def __post_init__(self) -> None:
        super().__post_init__()
        _check_engine(self.engine, AsyncEngine)

    @asynccontextmanager
    async def _begin(self) -> AsyncIterator[Transaction]:
        async with AsyncSession(self.engine, close_resets_only=False) as session, session.begin() as root:
            yield await session.run_sync(lambda _: _OrmTransaction(session, root.sync_transaction))
            await root.commit()  # as above


def _check_engine(engine: Engine | AsyncEngine, expected: type[Engine | AsyncEngine]) -> None:
    if not isinstance(engine, expected):
        raise wrong_type("engine", f"an {expected.__name__}", engine)
    if engine.driver not in ("psycopg", "asyncpg"):
        raise ValueError(f"the engine's driver must be psycopg or asyncpg, not {engine.driver}")


class _OrmTransaction:
    """Works with the synchronous objects, which SQLAlchemy also keeps behind those for asyncio."""

    def __init__(self, session: Session | AsyncSession, root: SessionTransaction | None) -> None:
        assert root is not None
        self.session, self.root = session, root
        self.connection = root.session.connection()
        self.driver = self.connection.connection.driver_connection
        self.execute = self.connection.execute
        self.is_revoked = False
        self.statements: set[object] = set()  # those of the handler that are running
        # The session and its ORM objects run all their SQL through these methods.
        for name in "execute", "scalar", "exec_driver_sql":
            setattr(self.connection, name, self.guard(getattr(self.connection, name)))

    def guard(self, method: Callable[..., T]) -> Callable[..., T]:
        def guarded(*arguments: object, **options: object) -> T:
            self.statements.add(statement := object())  # before the check, so that lend() either refuses it or sees it
            try:
                if self.is_revoked:
                    raise ResourceClosedError(REVOKED)
                return method(*arguments, **options)
            finally:
                self.statements.remove(statement)

        return guarded

    async def run(self, function: Callable[[], T]) -> T:
        return await greenlet_spawn(function) if isinstance(self.session, AsyncSession) else function()

    async def query(self, sql: str, values: Mapping[str, object]) -> Sequence[Sequence[Any]]:
        statement = text(sql.replace(":", r"\:") % {name: f":{name}" for name in values})
        return await self.run(lambda: self.execute(statement, values).all())

    @asynccontextmanager
    async def lend(self) -> AsyncIterator[tuple[object]]:
        try:
            yield (self.session,)
            # The first half of commit(): it runs the before_commit hooks and flushes, and commit() repeats neither.
            # The public prepare() is only for two-phase commits.
            await self.run(self.root._prepare_impl)
        finally:
            self.is_revoked = True
            if is_busy := bool(self.statements):  # such a statement could run after the end of the transaction
                await self.abort()
        if is_busy:
            raise RuntimeError("the handler has returned while one of its statements was running")

    async def abort(self) -> None:
        self.is_revoked = True
        if self.connection.closed or self.connection.invalidated:  # the pool has it back
            return
        if isinstance(self.driver, psycopg.Connection | psycopg.AsyncConnection):  # asyncpg cancels when it is closed
            await disconnect(self.driver)
        await self.run(self.connection.invalidate)


class Message(NamedTuple):
    """The message of process() and drain(), which remain from version 0.6.0. New code uses AsyncConsumer."""

    consumer: str
    id: str | None
    context: str | None
    payload: bytes | None
    type: str | None = None
    position: int | None = None


Handler = Callable[[AsyncSession, Message], Awaitable[object]]

_running = Running()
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
    consumer._running = _running
    return consumer
