"""The consumers for SQLAlchemy, with psycopg, psycopg2 or asyncpg. The handler gets a session and the message."""

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

from sqlalchemy import Connection, Engine, NullPool, QueuePool
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession, async_scoped_session, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from ._consumer import Async, Blocking
from ._inbox.deadline import Deadline
from ._inbox.drivers import check_driver
from ._inbox.isolation import Isolation
from ._inbox.message import Message
from ._inbox.transaction import Database, Transaction
from ._inbox.values import wrong_type
from ._libraries import sqlalchemy as private
from ._processing.policy import Policy
from ._processing.sessions import NewSession, begin, limit_logins, to_statement

__all__ = ["AsyncConsumer", "Consumer"]


# The fields of a dataclass begin with those of its last base, so this makes `engine` the first argument.
@dataclass
class _WithEngine[Source]:
    engine: Source


@dataclass
class Consumer[Source: Engine | sessionmaker[Any] = Engine](
    Blocking[Callable[[Session, Message], object]], _WithEngine[Source]
):
    """Consumer(engine, name, handle, …) works like sequential_inbox.Consumer. `engine` can also be a sessionmaker.

    If the database is in SQL_ASCII, pass client_encoding="utf8" to an engine for psycopg or psycopg2.
    """

    def __post_init__(self) -> None:
        super().__post_init__()
        engine, _ = _engine_and_sessions(self.engine, Engine, sessionmaker, Session)
        private.check(engine.driver)
        check_driver(engine.driver)
        limit_logins(engine)

    def _inbox_database(self, policy: Policy[Any]) -> Database:
        return _Engine(self.engine, policy)


@dataclass
class AsyncConsumer[Source: AsyncEngine | async_sessionmaker[Any] = AsyncEngine](
    Async[Callable[[AsyncSession, Message], Awaitable[object]]], _WithEngine[Source]
):
    """AsyncConsumer(engine, name, handle, …) is a Consumer for asyncio. `engine` can also be an async_sessionmaker.

    With asyncpg, the consumer's own deadline replaces command_timeout for COMMIT. asyncpg does not tell why the server has
    ended an idle session, so look for that reason in the server's log, and not in last_error.
    """

    def __post_init__(self) -> None:
        super().__post_init__()
        engine, _ = _engine_and_sessions(self.engine, AsyncEngine, async_sessionmaker, AsyncSession)
        private.check(engine.driver)
        check_driver(engine.driver)

    def _inbox_database(self, policy: Policy[Any]) -> Database:
        return _AsyncEngine(self.engine, policy)


@dataclass
class _Engine(Database):
    engine: Engine | sessionmaker[Any]
    policy: Policy[Any]

    def pool_key(self) -> object:
        return _engine_and_sessions(self.engine, Engine, sessionmaker, Session)[0].pool

    def pool_size(self) -> float:
        return _size_of(self.pool_key())

    @asynccontextmanager
    async def begin(self, deadline: Deadline, isolation: Isolation | None) -> AsyncIterator[Transaction]:
        engine, new_session = _engine_and_sessions(self.engine, Engine, sessionmaker, Session)
        with engine.connect() as connection:
            async with begin(new_session, connection, deadline, isolation, self.policy) as transaction:
                yield transaction

    async def execute_within(self, within: object, sql: str, values: Mapping[str, object]) -> None:
        if not isinstance(within, Session | scoped_session | Connection):
            raise wrong_type("within", "a Session or a Connection of SQLAlchemy", within)
        within.execute(to_statement(sql, *values), values)


@dataclass
class _AsyncEngine(Database):
    engine: AsyncEngine | async_sessionmaker[Any]
    policy: Policy[Any]

    def pool_key(self) -> object:
        return _engine_and_sessions(self.engine, AsyncEngine, async_sessionmaker, AsyncSession)[0].pool

    def pool_size(self) -> float:
        return _size_of(self.pool_key())

    @asynccontextmanager
    async def begin(self, deadline: Deadline, isolation: Isolation | None) -> AsyncIterator[Transaction]:
        engine, new_session = _engine_and_sessions(self.engine, AsyncEngine, async_sessionmaker, AsyncSession)
        async with (
            engine.connect() as it,
            begin(new_session, it.sync_connection, deadline, isolation, self.policy) as transaction,
        ):
            yield transaction

    async def execute_within(self, within: object, sql: str, values: Mapping[str, object]) -> None:
        if not isinstance(within, AsyncSession | async_scoped_session | AsyncConnection):
            raise wrong_type("within", "an AsyncSession or an AsyncConnection of SQLAlchemy", within)
        await within.execute(to_statement(sql, *values), values)


def _engine_and_sessions(
    given: Any, engine_class: type[Any], maker_class: type[Any], session_class: NewSession
) -> tuple[Any, NewSession]:
    """Checks the user's engine or sessionmaker, and returns the engine and a function that makes sessions.

    It runs again for each transaction, because configure() can change a sessionmaker.
    """
    if is_maker := isinstance(given, maker_class):
        _check_sessions(given)
    engine = given.kw.get("bind") if is_maker else given
    if not isinstance(engine, engine_class):
        if is_maker:
            raise wrong_type("the sessionmaker's bind", f"an {engine_class.__name__}", engine)
        raise wrong_type("engine", f"an {engine_class.__name__} or its {maker_class.__name__}", engine)
    if engine.driver not in ("psycopg", "psycopg2", "asyncpg"):
        raise ValueError(f"the engine's driver must be psycopg, psycopg2 or asyncpg, not {engine.driver}")
    return engine, given if is_maker else partial(session_class, engine)


def _size_of(pool: object) -> float:
    """Returns how many connections the pool can lend at once.

    An unknown kind of pool counts as one connection: a StaticPool, for example, would give the same one to all threads.
    """
    if isinstance(pool, QueuePool):
        return math.inf if (overflow := private.max_overflow(pool)) < 0 else pool.size() + overflow
    return math.inf if isinstance(pool, NullPool) else 1


def _check_sessions(maker: Any) -> None:
    options = maker.kw
    session_class = options.get("sync_session_class") or getattr(maker.class_, "sync_session_class", maker.class_)
    has_other_binds = any(it is not options.get("bind") for it in (options.get("binds") or {}).values())
    if has_other_binds or options.get("twophase") or session_class.get_bind is not Session.get_bind:
        raise ValueError(
            "the handler's writes must be in one transaction: pass a sessionmaker with one bind, and without twophase "
            "or a get_bind() of its own"
        )
    if "isolation_level" in (options.get("execution_options") or {}):
        raise ValueError("pass the sessionmaker's isolation_level to the engine, or to the consumer as `isolation`")
