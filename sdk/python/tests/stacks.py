"""Each consumer with each of its drivers, behind one interface. Without psycopg 3, only the others remain.

Handlers are coroutines. In a blocking stack, nothing that they await suspends.
"""

import asyncio
import inspect
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import replace
from typing import Any

import django
import sequential_inbox
from django.conf import settings
from django.db import connection, transaction
from psycopg2.extensions import parse_dsn
from sequential_inbox import Message, bulk
from sequential_inbox import django as django_inbox
from sequential_inbox import sqlalchemy as sqlalchemy_inbox
from sequential_inbox._styles.threads import finish
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from support import HAS_PSYCOPG, until

type Handler = Callable[[Any, Message], Awaitable[object]]

DEFAULT = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
OTHER = DEFAULT | {"NAME": parse_dsn(os.environ["DATABASE_URL"]).get("dbname", "postgres")}

settings.configure(ALLOWED_HOSTS=["*"], ROOT_URLCONF="test_django_requests", SECRET_KEY="test", DATABASES={
    "default": DEFAULT,
    "brief": OTHER | {"CONN_MAX_AGE": 0},
    "checked": OTHER | {"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True},
    "unchecked": OTHER | {"CONN_MAX_AGE": None},
})
django.setup()


async def settled(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


class Stack:
    """`source` is the pool or the engine."""

    def __init__(self, consumer_class: Any, source: Any = None, runner: asyncio.Runner | None = None) -> None:
        self.consumer_class, self.source, self.runner = consumer_class, source, runner

    def run(self, result: Any) -> Any:
        if not inspect.iscoroutine(result):
            return result
        return self.runner.run(result) if self.runner else finish(result)

    def run_together(self, *coroutines: Awaitable[None]) -> None:
        async def gather() -> None:
            await asyncio.gather(*coroutines)

        if self.runner:
            return self.runner.run(gather())
        with ThreadPoolExecutor() as threads:
            list(threads.map(self.run, coroutines))

    def adapt(self, handle: Callable[..., Awaitable[object]]) -> Callable[..., object]:
        return handle if self.runner else lambda *it: self.run(handle(*it))

    def consumer(self, name: str, handle: Handler, **options: Any) -> Any:
        return self.consumer_class(self.source, name, self.adapt(handle), **options)

    def bulk_consumer(self, name: str, handle: Callable[[Any, list[Message]], Awaitable[object]], **options: Any) -> Any:
        return replace(self.consumer(name, self.book, **options), handle=bulk(self.adapt(handle)))

    async def execute(self, db: Any, sql: str) -> Any:
        """Returns the first value."""
        cursor = await settled(db.execute(sql))
        return cursor.description and (await settled(cursor.fetchone()))[0]

    async def until(self, condition: Callable[[], object]) -> None:
        """Lets the other threads or tasks run meanwhile."""
        await asyncio.to_thread(until, condition) if self.runner else until(condition)

    async def book(self, db: Any, message: Message) -> None:
        await self.execute(db, f"INSERT INTO ledger (message_id) VALUES ('{message.id}')")

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        """Begins one of the application's own."""
        if self.runner:
            async with self.source.connection() as db, db.transaction():
                yield db
        else:
            with self.source.connection() as db, db.transaction():
                yield db


class DjangoStack(Stack):
    def adapt(self, handle: Callable[..., Awaitable[object]]) -> Callable[..., object]:
        return lambda it: self.run(handle(connection, it))

    def consumer(self, name: str, handle: Handler, **options: Any) -> Any:
        return self.consumer_class(name, self.adapt(handle), **options)

    async def execute(self, db: Any, sql: str) -> Any:
        with db.cursor() as cursor:
            cursor.execute(sql)
            return cursor.description and cursor.fetchone()[0]

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        with transaction.atomic():
            yield connection


class SqlalchemyStack(Stack):
    async def execute(self, db: Any, sql: str) -> Any:
        result = await settled(db.execute(text(sql)))
        return result.scalar() if result.returns_rows else None

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        if self.runner:
            async with AsyncSession(self.source) as async_session, async_session.begin():
                yield async_session
        else:
            with Session(self.source) as session, session.begin():
                yield session


SQLALCHEMY = ["psycopg2", "asyncpg"] + ["psycopg", "psycopg_async"] * HAS_PSYCOPG  # by their dialects
NAMES = ["django", *SQLALCHEMY] + ["pool", "async_pool"] * HAS_PSYCOPG


@contextmanager
def started(name: str, size: int = 1, **options: Any) -> Iterator[Stack]:
    """The size and the options are those of the pool or the engine."""
    with asyncio.Runner() as runner, ExitStack() as stack:
        if name == "django":
            yield DjangoStack(django_inbox.Consumer)
        elif name in ("psycopg2", "psycopg"):
            engine = create_engine(f"postgresql+{name}://", pool_size=size, max_overflow=0, **options)
            stack.callback(engine.dispose)
            yield SqlalchemyStack(sqlalchemy_inbox.Consumer, engine)
        elif name in SQLALCHEMY:
            async_engine = create_async_engine(f"postgresql+{name}://", pool_size=size, max_overflow=0, **options)
            stack.callback(lambda: runner.run(async_engine.dispose()))
            yield SqlalchemyStack(sqlalchemy_inbox.AsyncConsumer, async_engine, runner)
        else:
            from psycopg_pool import AsyncConnectionPool, ConnectionPool

            if name == "pool":
                yield Stack(sequential_inbox.Consumer, stack.enter_context(ConnectionPool(min_size=size, **options)))
            else:
                pool = AsyncConnectionPool(min_size=size, open=False, **options)
                runner.run(pool.open())
                stack.callback(lambda: runner.run(pool.close()))
                yield Stack(sequential_inbox.AsyncConsumer, pool, runner)
