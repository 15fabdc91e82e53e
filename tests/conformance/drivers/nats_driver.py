"""Drives nats_consumer.py. The suite publishes each message once, so only JetStream redelivers."""

import asyncio
import os
from contextlib import suppress
from dataclasses import replace
from threading import Event, Thread

import nats
from nats.js.errors import NotFoundError
from psycopg_pool import ConnectionPool

from commands import serve
from nats_consumer import consume
from psycopg_consumer import Consumer
from psycopg_driver import autocommit, drain, handle

# The loop also runs between two commands, as in the example.
loop = asyncio.new_event_loop()
Thread(target=loop.run_forever, daemon=True).start()
js = asyncio.run_coroutine_threadsafe(nats.connect(os.environ["NATS_URL"]), loop).result().jetstream(timeout=120)
pool = ConnectionPool(min_size=2, open=True)
tasks: dict[str, asyncio.Task[None]] = {}


def consumer(name: str) -> Consumer:
    """The headers only carry the other fields here. ../suite/services.rs checks that the example keeps them."""
    return Consumer(pool, name, lambda db, it: handle(name, db, replace(it, headers=None)))


async def catch_up(name: str) -> None:
    """Runs the example until it has acknowledged the whole stream that is named like the consumer."""
    if name not in tasks:
        tasks[name] = asyncio.create_task(consume(js, name, consumer(name), Event(), ack_wait=2))
    last = (await js.stream_info(name)).state.last_seq
    while not tasks[name].done():
        with suppress(NotFoundError):
            acknowledged = (await js.consumer_info(name, name)).ack_floor
            if acknowledged and acknowledged.stream_seq == last:
                return
        await asyncio.sleep(0.02)
    await tasks[name]


serve(
    deliver=lambda it: asyncio.run_coroutine_threadsafe(catch_up(it.consumer), loop).result(),
    drain=lambda it: drain(consumer(it.consumer)),
    autocommit=autocommit,
)
