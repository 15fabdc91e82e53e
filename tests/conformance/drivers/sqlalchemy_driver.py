"""Drives sqlalchemy_consumer.py."""

import asyncio
from contextlib import suppress

from sqlalchemy import text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from commands import Fields, act, serve
from sqlalchemy_consumer import TAKE, Message, drain, process, without_nul

EFFECT = text("SELECT effect(:consumer, :id, :context, :payload, :type, :position)")

engine = create_async_engine("postgresql+asyncpg://")
run = asyncio.new_event_loop().run_until_complete


async def handle(session: AsyncSession, message: Message) -> None:
    fault = str(await session.scalar(EFFECT, without_nul(**message._asdict())))
    if fault == "swallow":
        with suppress(DBAPIError):
            await session.execute(text("SELECT 1 / 0"))
    if fault == "commit":
        await session.commit()
    if fault == "rollback":
        await session.rollback()
    act(fault)


async def autocommit(fields: Fields) -> None:
    async with engine.execution_options(isolation_level="AUTOCOMMIT").begin() as db:
        await db.execute(TAKE, Message(*fields)._asdict())


if __name__ == "__main__":
    serve(
        deliver=lambda it: run(process(engine, Message(*it), handle)),
        drain=lambda it: run(drain(engine, it[0], handle)),
        autocommit=lambda it: run(autocommit(it)),
    )
