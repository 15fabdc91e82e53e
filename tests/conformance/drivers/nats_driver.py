"""Drives nats_consumer.py. The suite publishes each message once, so only JetStream redelivers."""

import asyncio
import os
from contextlib import suppress

import nats
from nats.js.errors import NotFoundError

from commands import serve
from nats_consumer import consume
from sqlalchemy_consumer import drain
from sqlalchemy_driver import autocommit, engine, handle, run

js = run(nats.connect(os.environ["NATS_URL"])).jetstream(timeout=120)
tasks: dict[str, asyncio.Task[None]] = {}


async def catch_up(consumer: str) -> None:
    """Runs the example until it has acknowledged the whole stream that is named like the consumer."""
    if consumer not in tasks:
        tasks[consumer] = asyncio.create_task(consume(js, consumer, engine, consumer, handle, ack_wait=2))
    last = (await js.stream_info(consumer)).state.last_seq
    while not tasks[consumer].done():
        with suppress(NotFoundError):
            acknowledged = (await js.consumer_info(consumer, consumer)).ack_floor
            if acknowledged and acknowledged.stream_seq == last:
                return
        await asyncio.sleep(0.02)
    await tasks[consumer]


serve(
    deliver=lambda it: run(catch_up(it[0])),
    drain=lambda it: run(drain(engine, it[0], handle)),
    autocommit=lambda it: run(autocommit(it)),
)
