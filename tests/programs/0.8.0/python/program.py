"""Uses the public items that the Python package 0.8.0 added. It never changes, and must type-check and run with later ones.

The PG* variables name a new database, in which the extension may be installed in the schema `inbox`.
"""

import asyncio
import logging
import os
import threading
from dataclasses import replace
from datetime import timedelta
from typing import Any

import django
import psycopg
from django.conf import settings
from django.db import connection, transaction
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sequential_inbox import AsyncConsumer, Consumer, Message, Outcome, Permanent, install
from sequential_inbox import django as django_inbox
from sequential_inbox import sqlalchemy as sqlalchemy_inbox
from sqlalchemy import Engine, create_engine, text
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

BOOK = "INSERT INTO ledger (id, isolation) VALUES (%s, current_setting('transaction_isolation'))"
ORM_BOOK = text(BOOK % ":id")
HOUR, SHORT = timedelta(hours=1), timedelta(milliseconds=50)
DELIVERED = [Message(it, context=it) for it in ("a", "b", "c", "d", "d", "refused", "e")]
OUTCOMES: list[Outcome] = ["processed", "processed", "processed", "processed", "not_taken", "dead_letter", "processed"]
JOINED, ROLLED_BACK = Message("joined"), Message("rolled back")
BOOKED = ["a", "b", "c", "d", "e", "joined"]

Blocking = Consumer | django_inbox.Consumer | sqlalchemy_inbox.Consumer[Any]
Async = AsyncConsumer | sqlalchemy_inbox.AsyncConsumer[Any]

stop = threading.Event()
current: list[Blocking | Async] = []


def decide(message: Message) -> None:
    if message.id == "refused":
        raise Permanent("no such account")
    if message.id == "joined":
        assert current[-1].is_alive()
        stop.set()


def with_psycopg(db: psycopg.Connection[Any], message: Message) -> None:
    db.execute(BOOK, [message.id])
    decide(message)


async def with_async_psycopg(db: psycopg.AsyncConnection[Any], message: Message) -> None:
    await db.execute(BOOK, [message.id])
    decide(message)


def with_django(message: Message) -> None:
    with connection.cursor() as cursor:
        cursor.execute(BOOK, [message.id])
    decide(message)


def with_session(session: Session, message: Message) -> None:
    session.execute(ORM_BOOK, {"id": message.id})
    decide(message)


async def with_async_session(session: AsyncSession, message: Message) -> None:
    await session.execute(ORM_BOOK, {"id": message.id})
    decide(message)


def sql(statement: str, *values: object) -> list[Any]:
    with psycopg.connect() as db:
        cursor = db.execute(statement, values)
        return cursor.fetchall() if cursor.description else []


def declare(consumer: Blocking | Async) -> None:
    stop.clear()
    current.append(consumer)
    sql("SELECT inbox.inbox_declare_sequence(%s, ordering => 'arrival')", consumer.name)


def check(consumer: Blocking | Async) -> None:
    assert not consumer.is_alive()
    booked = sql("WITH d AS (DELETE FROM ledger RETURNING *) SELECT id, isolation FROM d ORDER BY entry")
    assert booked == [(it, consumer.isolation or "read committed") for it in BOOKED], booked


def use(consumer: Blocking) -> None:
    assert consumer.process_batch(messages=iter(DELIVERED)) == OUTCOMES
    consumer.work(1, stop)
    check(consumer)


async def use_async(consumer: Async) -> None:
    assert await consumer.process_batch(messages=iter(DELIVERED)) == OUTCOMES
    await consumer.work(1, stop)
    check(consumer)


def use_psycopg(pool: ConnectionPool[Any]) -> None:
    consumer = Consumer(
        pool, "psycopg", with_psycopg, batch_size=8, isolation="serializable", shutdown_timeout=HOUR, poll_interval=SHORT
    )
    assert (consumer.batch_size, consumer.shutdown_timeout, consumer.poll_interval) == (8, HOUR, SHORT)
    for it in consumer, replace(consumer, name="defaults", batch_size=1, isolation=None, shutdown_timeout=None):
        declare(it)
        with pool.connection() as db:
            it.put(ROLLED_BACK, within=db)
            db.rollback()
            it.put(message=JOINED, within=db)
        use(it)


def use_django() -> None:
    declare(consumer := django_inbox.Consumer("django", with_django, batch_size=8, isolation="repeatable read"))
    with transaction.atomic():
        consumer.put(ROLLED_BACK, within=connection)
        transaction.set_rollback(True)
    with transaction.atomic():
        consumer.put(JOINED, within=connection)
    use(consumer)


def use_sqlalchemy() -> None:
    engine = create_engine("postgresql+psycopg://")
    maker = sessionmaker(engine, expire_on_commit=False)
    first = sqlalchemy_inbox.Consumer(maker, "sessionmaker", with_session, batch_size=8, isolation="read committed")
    second = sqlalchemy_inbox.Consumer(engine.execution_options(isolation_level="AUTOCOMMIT"), "autocommit", with_session)
    kept: tuple[sessionmaker[Session], Engine] = first.engine, second.engine
    assert kept[0] is maker
    declare(first)
    with maker.begin() as session:
        first.put(JOINED, within=session)
    use(first)
    declare(second)
    with engine.begin() as db:
        second.put(JOINED, within=db)
    use(second)


async def use_asyncio() -> None:
    async with AsyncConnectionPool(min_size=3, open=False) as pool:
        declare(plain := AsyncConsumer(pool, "asyncio", with_async_psycopg, batch_size=8, shutdown_timeout=HOUR))
        async with pool.connection() as db:
            await plain.put(JOINED, within=db)
        await use_async(plain)
    for driver in "asyncpg", "psycopg":
        engine: AsyncEngine = create_async_engine(f"postgresql+{driver}://")
        maker = async_sessionmaker(engine)
        consumer = sqlalchemy_inbox.AsyncConsumer(maker, f"async {driver}", with_async_session, batch_size=8)
        declare(consumer)
        async with maker.begin() as session:
            await consumer.put(JOINED, within=session)
        await use_async(consumer)
        await engine.dispose()


def main() -> None:
    logging.getLogger("sequential_inbox").setLevel(logging.ERROR)
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}})
    django.setup()
    sql("CREATE TABLE ledger (entry serial, id text, isolation text)")
    with ConnectionPool(min_size=3) as pool:
        install(pool)
        use_psycopg(pool)
    use_django()
    use_sqlalchemy()
    asyncio.run(use_asyncio())


main()
