"""Uses every public item of the Python package 0.7.0. It never changes, and must type-check and run with each later version.

The PG* variables name a new database, in which the extension may be installed in the schema `inbox`.
"""

import asyncio
import logging
import os
import signal
import threading
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any, get_args

import django
import psycopg
from django.conf import settings
from django.db import connection
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sequential_inbox import AsyncConsumer, Consumer, Message, Outcome, Permanent, Postpone, install, stop_on_signal
from sequential_inbox import django as django_inbox
from sequential_inbox import sqlalchemy as sqlalchemy_inbox
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

BOOK = "INSERT INTO ledger (id) VALUES (%s)"
ORM_BOOK = text("INSERT INTO ledger (id) VALUES (:id)")
HOUR = timedelta(hours=1)
DELIVERED = [Message(it, payload_text="{}") for it in ("good", "good", "failing", "postponed", "refused")]
OUTCOMES: list[Outcome] = ["processed", "not_taken", "retry", "postponed", "dead_letter"]
FULL = Message("polled", "a", b"\xff", None, "label", None, b"key", {"trace": "7"}, 0, False, None)

Blocking = Consumer | django_inbox.Consumer | sqlalchemy_inbox.Consumer
Async = AsyncConsumer | sqlalchemy_inbox.AsyncConsumer

stop = threading.Event()


def decide(message: Message) -> None:
    match message.id:
        case "failing":
            raise ValueError
        case "postponed":
            raise RuntimeError from Postpone(HOUR)
        case "refused":
            raise Permanent("no such account")
        case "worked":
            stop.set()


def with_psycopg(db: psycopg.Connection[Any], message: Message) -> None:
    db.execute(BOOK, [message.id])
    decide(message)


async def with_async_psycopg(db: psycopg.AsyncConnection[Any], message: Message) -> None:
    await db.execute(BOOK, [message.id])
    decide(message)


def with_django(message: Message | django_inbox.Message) -> None:
    with connection.cursor() as cursor:
        cursor.execute(BOOK, [message.id])
    decide(Message(message.id))


def with_session(session: Session, message: Message) -> None:
    session.execute(ORM_BOOK, {"id": message.id})
    decide(message)


async def with_async_session(session: AsyncSession, message: Message | sqlalchemy_inbox.Message) -> None:
    await session.execute(ORM_BOOK, {"id": message.id})
    decide(Message(message.id))


def sql(statement: str, *values: object) -> list[Any]:
    with psycopg.connect() as db:
        cursor = db.execute(statement, values)
        return [row[0] for row in cursor] if cursor.description else []


def expect(*ids: str) -> None:
    booked = sql("WITH d AS (DELETE FROM ledger RETURNING *) SELECT id FROM d ORDER BY entry")
    assert booked == list(ids), booked


def declare(name: str) -> None:
    stop.clear()
    sql("SELECT inbox.inbox_declare_sequence(%s, ordering => 'arrival')", name)


def check_polled(it: Message) -> Message:
    assert (it.id, it.context, it.payload, it.payload_text, it.type) == ("polled", "a", b"\xff", None, "label"), it
    assert (it.position, it.message_key, it.headers, it.attempts, it.alone) == (None, b"key", {"trace": "7"}, 0, False), it
    assert it.message_id is not None
    return it


def use(consumer: Blocking) -> None:
    declare(consumer.name)
    assert [consumer.process(message=replace(it, context=it.id)) for it in DELIVERED] == OUTCOMES
    consumer.put(message=FULL)
    assert [consumer.process(check_polled(it)) for it in consumer.poll(max_messages=10)] == ["processed"]
    consumer.put(Message(id="worked", context="a"))
    consumer.work(concurrency=2, stop=stop)
    expect("good", "polled", "worked")


async def use_async(consumer: Async) -> None:
    declare(consumer.name)
    assert [await consumer.process(message=replace(it, context=it.id)) for it in DELIVERED] == OUTCOMES
    await consumer.put(message=FULL)
    assert [await consumer.process(check_polled(it)) for it in await consumer.poll(max_messages=10)] == ["processed"]
    await consumer.put(Message(id="worked", context="a"))
    await consumer.work(concurrency=2, stop=stop)
    stopped = asyncio.Event()
    stopped.set()
    await consumer.work(1, stopped)
    expect("good", "polled", "worked")


def use_django_functions() -> None:
    sql("SELECT inbox.inbox_declare_sequence('old django', ordering => 'position')")
    second = django_inbox.Message(consumer="old django", id="2", context="a", payload=b"{}", type="label", position=2)
    assert django_inbox.process(message=second, handle=with_django) == "not_taken"
    assert django_inbox.process(django_inbox.Message("old django", "1", "a", None, None, 1), with_django) == "processed"
    django_inbox.drain(consumer="old django", handle=with_django)
    expect("1", "2")


async def use_asyncio() -> None:
    async with AsyncConnectionPool(min_size=3, open=False) as pool:
        await use_async(AsyncConsumer(pool=pool, name="asyncio", handle=with_async_psycopg, backoff=HOUR, timeout=HOUR))
    for driver in "asyncpg", "psycopg":
        engine = create_async_engine(f"postgresql+{driver}://")
        consumer = sqlalchemy_inbox.AsyncConsumer(engine, f"sqlalchemy {driver}", with_async_session, 3, HOUR, HOUR)
        await use_async(consumer)

        name = f"old {driver}"
        sql("SELECT inbox.inbox_declare_sequence(%s, ordering => 'position')", name)
        second = sqlalchemy_inbox.Message(consumer=name, id="2", context="a", payload=b"{}", type="label", position=2)
        first = sqlalchemy_inbox.Message(name, "1", "a", None, None, 1)
        assert await sqlalchemy_inbox.process(engine=engine, message=second, handle=with_async_session) == "not_taken"
        assert await sqlalchemy_inbox.process(engine, first, with_async_session) == "processed"
        await sqlalchemy_inbox.drain(engine=engine, consumer=name, handle=with_async_session)
        expect("1", "2")
        await consumer.engine.dispose()


class Terminating(Consumer):
    """work() calls the process() of a subclass."""

    def process(self, message: Message) -> Outcome:
        os.kill(os.getpid(), signal.SIGTERM)
        return super().process(message)


def use_signals(pool: ConnectionPool[Any], schema: str) -> None:
    consumer = Terminating(pool, "signals", with_psycopg, schema=schema)
    works: list[Callable[[], None]] = [consumer.work, lambda: consumer.work(1, stop_on_signal())]
    for number, work in enumerate(works):
        consumer.put(Message(str(number)))
        work()
    expect("0", "1")


def main() -> None:
    logging.getLogger("sequential_inbox").setLevel(logging.ERROR)
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}})
    django.setup()
    assert set(OUTCOMES) <= set(get_args(Outcome))
    assert [Postpone(delay=it).delay for it in (HOUR, 3600, 0, -1.5)] == [HOUR, HOUR, timedelta(0), timedelta(0)]
    sql("CREATE TABLE ledger (entry serial, id text)")

    with ConnectionPool(min_size=3) as pool:
        if not (has_extension := sql("SELECT 1 FROM pg_extension WHERE extname = 'sequential_inbox'")):
            install(pool)
            with psycopg.connect() as db:
                install(database=db, schema="second inbox")
        consumer = Consumer(pool, "psycopg", with_psycopg, 3, HOUR, HOUR, timeout=None, schema="inbox")
        assert (consumer.pool, consumer.handle, consumer.timeout, consumer.schema) == (pool, with_psycopg, None, "inbox")
        assert (consumer.max_attempts, consumer.backoff, consumer.lease) == (3, HOUR, HOUR)
        use(consumer)
        use(replace(consumer, name="psycopg with a timeout", timeout=HOUR))
        use(django_inbox.Consumer(name="django", handle=with_django, max_attempts=3, backoff=HOUR, lease=HOUR))
        use_django_functions()
        engine = create_engine("postgresql+psycopg://")
        use(sqlalchemy_inbox.Consumer(engine=engine, name="sqlalchemy", handle=with_session, backoff=HOUR))
        asyncio.run(use_asyncio())
        use_signals(pool, "inbox" if has_extension else "second inbox")


main()
