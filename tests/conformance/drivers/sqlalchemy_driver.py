"""Drives sqlalchemy_consumer.py."""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from threading import Thread
from typing import TypeVar

from sqlalchemy import text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from commands import Fields, act, serve
from sqlalchemy_consumer import TAKE, Message, drain, process, without_nul

EFFECT = text("SELECT effect(:consumer, :id, :context, :payload, :type, :position)")

engine = create_async_engine("postgresql+asyncpg://")
# The loop also runs between two commands, so that no background task stops while it holds a lock.
loop = asyncio.new_event_loop()
Thread(target=loop.run_forever, daemon=True).start()

T = TypeVar("T")


def run(work: Coroutine[object, object, T]) -> T:
    return asyncio.run_coroutine_threadsafe(work, loop).result()


async def handle(session: AsyncSession, message: Message) -> None:
    fault = str(await session.scalar(EFFECT, without_nul(**message._asdict())))
    if fault == "swallow":
        with suppress(DBAPIError):
            await session.execute(text("SELECT 1 / 0"))
    if fault == "commit":
        await session.commit()
    if fault == "rollback":
        await session.rollback()
    if fault == "abort":
        await session.close()
    act(fault, message.payload)


async def autocommit(fields: Fields) -> None:
    async with engine.execution_options(isolation_level="AUTOCOMMIT").begin() as db:
        await db.execute(TAKE, Message(*fields[:6])._asdict())


async def drain_twice(consumer: str) -> None:
    """Two at once must honour `alone`."""
    await asyncio.gather(drain(engine, consumer, handle), drain(engine, consumer, handle))


serve(
    deliver=lambda it: run(process(engine, Message(*it[:6]), handle)),
    drain=lambda it: run(drain_twice(it.consumer)),
    autocommit=lambda it: run(autocommit(it)),
)
