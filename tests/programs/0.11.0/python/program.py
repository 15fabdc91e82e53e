"""Uses what the Python package 0.11.0 added: `concurrency`. It never changes, and must type-check and run with later ones.

The PG* variables name a new database, in which the extension may be installed in the schema `inbox`.
"""

import asyncio
import logging
import os
import threading
from contextvars import ContextVar
from typing import Any

import django
from django.conf import settings
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sequential_inbox import AsyncConsumer, Consumer, Message, Outcome, Permanent, install
from sequential_inbox import django as django_inbox
from sequential_inbox import sqlalchemy as sqlalchemy_inbox
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import create_async_engine

DELIVERED = [Message(it, context=it[0]) for it in ("a1", "b1", "a2", "b2", "a2", "b3", "a3")]
OUTCOMES: list[Outcome] = ["processed", "processed", "processed", "dead_letter", "not_taken", "not_taken", "processed"]

tenant: ContextVar[str] = ContextVar("tenant")
both_contexts = threading.Barrier(2, timeout=120)
handled: list[str | None] = []


def handle(db: object, message: Message) -> None:
    assert tenant.get() == "shop"
    if message.id in ("a1", "b1"):
        both_contexts.wait()
    if message.id == "b2":
        raise Permanent("refused")
    if message.context == "a":
        handled.append(message.id)


async def handle_async(db: object, message: Message) -> None:
    await asyncio.to_thread(handle, db, message)


def check(outcomes: list[Outcome]) -> None:
    assert (outcomes, handled) == (OUTCOMES, ["a1", "a2", "a3"]), (outcomes, handled)
    handled.clear()


def with_threads(pool: ConnectionPool[Any]) -> None:
    default = Consumer(pool, "psycopg", handle)
    assert default.concurrency * default.batch_size == 1
    check(Consumer(pool, "psycopg", handle, concurrency=16).process_batch(DELIVERED))

    engine = create_engine("postgresql+psycopg://")
    check(sqlalchemy_inbox.Consumer(engine, "sqlalchemy", handle, concurrency=2).process_batch(DELIVERED))
    engine.dispose()

    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}})
    django.setup()
    check(django_inbox.Consumer("django", lambda it: handle(None, it), concurrency=2).process_batch(DELIVERED))


async def with_tasks() -> None:
    async with AsyncConnectionPool(open=False) as pool:
        check(await AsyncConsumer(pool, "asyncio", handle_async, concurrency=2).process_batch(DELIVERED))

    engine = create_async_engine("postgresql+asyncpg://")
    check(await sqlalchemy_inbox.AsyncConsumer(engine, "asyncpg", handle_async, concurrency=2).process_batch(DELIVERED))
    await engine.dispose()


def main() -> None:
    logging.getLogger("sequential_inbox").setLevel(logging.ERROR)
    tenant.set("shop")
    with ConnectionPool() as pool:
        install(pool)
        with pool.connection() as db:
            for name in "psycopg", "sqlalchemy", "django", "asyncio", "asyncpg":
                db.execute("SELECT inbox.inbox_declare_sequence(%s, ordering => 'arrival')", [name])
        with_threads(pool)
    asyncio.run(with_tasks())


main()
