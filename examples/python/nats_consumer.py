"""A complete service: it reads a NATS JetStream stream, and polls the inbox for stored messages.

The producer sets the header Event-Id, and optionally Event-Key, Event-Type and Event-Position.
NATS_URL names the broker, and the PG* variables name the database.
"""

import asyncio
import logging
import os
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import nats
from nats.aio.msg import Msg
from nats.js import JetStreamContext
from nats.js.api import AckPolicy, ConsumerConfig
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, create_async_engine

from sqlalchemy_consumer import Handler, Message, drain, process

log = logging.getLogger(__name__)


def to_message(consumer: str, delivery: Msg) -> Message:
    """Never raises: the inbox keeps a message without a usable id or position as a dead letter."""
    header = (delivery.headers or {}).get
    digits = header("Event-Position", "")
    position = int(digits) if re.fullmatch("[0-9]{1,18}", digits) else None
    return Message(consumer, header("Event-Id"), header("Event-Key"), delivery.data, header("Event-Type"), position)


async def retry(action: Callable[[], Awaitable[None]]) -> None:
    while True:
        try:
            return await action()
        except Exception:
            log.exception("retrying in a second")
            await asyncio.sleep(1)


async def consume(
    js: JetStreamContext, stream: str, engine: AsyncEngine, consumer: str, handle: Handler, ack_wait: float = 30
) -> None:
    # With more than one pending message, later ones overtake a message whose process has crashed.
    config = ConsumerConfig(durable_name=consumer, ack_policy=AckPolicy.EXPLICIT, ack_wait=ack_wait, max_ack_pending=1)
    await js.add_consumer(stream, config)
    subscription = await js.pull_subscribe_bind(consumer, stream)
    while True:
        with suppress(TimeoutError):  # no new message
            for delivery in await subscription.fetch():
                await retry(partial(process, engine, to_message(consumer, delivery), handle))
                await delivery.ack()


async def poll(engine: AsyncEngine, consumer: str, handle: Handler) -> None:
    while True:
        await retry(partial(drain, engine, consumer, handle))
        await asyncio.sleep(1)


async def book(session: AsyncSession, message: Message) -> None:
    insert = text("INSERT INTO ledger (message_id, context, payload) VALUES (:id, :context, :payload)")
    await session.execute(insert, message._asdict())


async def main() -> None:
    engine = create_async_engine("postgresql+asyncpg://")
    js = (await nats.connect(os.environ["NATS_URL"], max_reconnect_attempts=-1)).jetstream()
    await js.add_stream(name="events", subjects=["events.>"])
    await asyncio.gather(consume(js, "events", engine, "billing", book), poll(engine, "billing", book))


if __name__ == "__main__":
    asyncio.run(main())
