"""Uses what the Python package 0.12.0 added: bulk() and bytes. It never changes, and must type-check and run with later ones.

The PG* variables name a new database, in which the extension may be installed in the schema `inbox`.
"""

import asyncio
import logging
import os
from typing import Any

import django
from django.conf import settings
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sequential_inbox import AsyncConsumer, Consumer, Message, Outcome, Permanent, bulk, install
from sequential_inbox import django as django_inbox
from sequential_inbox import sqlalchemy as sqlalchemy_inbox
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import create_async_engine

DELIVERED = [Message(it, headers={"tenant": b"shop", "empty": None}) for it in (b"a", b"bad", b"a", b"\xff", b"worse")]
OUTCOMES: list[Outcome] = ["processed", "dead_letter", "not_taken", "processed", "dead_letter"]

lists: list[list[str | None]] = []


class ShopError(Exception):
    def __init__(self, *, code: int) -> None:
        self.code = code


class Refused(Permanent, ShopError):
    pass


class Unknown(Permanent):
    def __init__(self, about: str) -> None:
        self.about = about


def validate(messages: list[Message]) -> None:
    lists.append([it.id for it in messages])
    for it in messages:
        assert it.headers and it.headers["tenant"] == "shop"
        if it.id == "bad":
            raise Unknown("product")
        if it.id == "worse":
            raise Refused(code=7)


@bulk
def handle(db: object, messages: list[Message]) -> None:
    validate(messages)


@bulk
async def handle_async(db: object, messages: list[Message]) -> None:
    validate(messages)


def handle_one(db: object, message: Message) -> None:
    handle(db, message)


class Service:
    handler: Any = handle


def check(outcomes: list[Outcome]) -> None:
    assert (outcomes, lists[0]) == (OUTCOMES, ["a", "bad", r"\xff", "worse"]), (outcomes, lists)
    lists.clear()


def with_threads(pool: ConnectionPool[Any]) -> None:
    handlers = {"bulk": handle}
    handlers["single"] = handle_one
    assert [Consumer(pool, name, it).batch_size for name, it in handlers.items()] == [500, 1]
    assert Consumer(pool, "single", handle_one).process(DELIVERED[0]) == "processed" and lists.pop() == ["a"]
    check(Consumer(pool, "psycopg", Service().handler, concurrency=4).process_batch(DELIVERED))

    engine = create_engine("postgresql+psycopg://")
    check(sqlalchemy_inbox.Consumer(engine, "sqlalchemy", handle).process_batch(DELIVERED))
    engine.dispose()

    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}})
    django.setup()
    check(django_inbox.Consumer("django", bulk(validate)).process_batch(DELIVERED))


async def with_tasks() -> None:
    async with AsyncConnectionPool(open=False) as pool:
        check(await AsyncConsumer(pool, "asyncio", handle_async).process_batch(DELIVERED))

    engine = create_async_engine("postgresql+asyncpg://")
    check(await sqlalchemy_inbox.AsyncConsumer(engine, "asyncpg", handle_async).process_batch(DELIVERED))
    await engine.dispose()


def main() -> None:
    logging.getLogger("sequential_inbox").setLevel(logging.ERROR)
    with ConnectionPool() as pool:
        install(pool)
        with_threads(pool)
    asyncio.run(with_tasks())


main()
