"""Drives nats_consumer.py. The suite publishes each message once, so only JetStream redelivers."""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from threading import Event, Thread
from typing import Any

import nats
from nats.js.errors import NotFoundError

from commands import Command, serve
from nats_consumer import consume
from psycopg_driver import PsycopgDriver
from python_driver import run_now


class NatsDriver(PsycopgDriver):
    def handler(self, name: str) -> Callable[..., Any]:
        """The headers only carry the other fields here. ../suite/tools/services.rs checks that the example keeps them."""
        handle = super().handler(name)
        return lambda db, it: handle(db, replace(it, headers=None))


# The loop also runs between two commands, as in the example.
loop = asyncio.new_event_loop()
Thread(target=loop.run_forever, daemon=True).start()
js = asyncio.run_coroutine_threadsafe(nats.connect(os.environ["NATS_URL"]), loop).result().jetstream(timeout=120)
driver = NatsDriver()
tasks: dict[str, asyncio.Task[None]] = {}


async def catch_up(name: str) -> None:
    """Runs the example until it has acknowledged the whole stream that is named like the consumer."""
    if name not in tasks:
        tasks[name] = asyncio.create_task(consume(js, name, driver.consumer(name), Event(), ack_wait=2))
    last = (await js.stream_info(name)).state.last_seq
    while not tasks[name].done():
        with suppress(NotFoundError):
            acknowledged = (await js.consumer_info(name, name)).ack_floor
            if acknowledged and acknowledged.stream_seq == last:
                return
        await asyncio.sleep(0.02)
    await tasks[name]


def obey(command: Command) -> None:
    if command.name == "deliver":
        asyncio.run_coroutine_threadsafe(catch_up(command.consumer), loop).result()
    else:
        run_now(driver.obey(command))


serve(obey)
