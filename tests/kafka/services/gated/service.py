"""The same as service.rs. With `ASYNCIO`, it uses an AsyncConsumer, and `POOL_SECONDS` is the timeout of its pool."""

import asyncio
import json
import logging
import os
import threading
import time
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sequential_inbox import AsyncConsumer, Consumer, Permanent, Postpone, bulk, cloudevents
from sequential_inbox.kafka import Ignore, consume

RESERVE = "INSERT INTO reservation (sku, message_id, order_id) SELECT * FROM unnest(%s::int[], %s::text[], %s::text[])"
SECONDS_BEFORE_POSTPONING = {b"later": 0.2, b"hang": 86_400}

env, log = os.environ, logging.getLogger("service")


def identify(message):
    log.info("read %s.", message.id)
    match message.headers.get("identify"):
        case "registry":
            Path(env["REGISTRY_FILE"]).read_bytes()
        case "edit":
            return replace(message, payload=b"2")
        case "unparsable":
            raise ValueError("no €") from RuntimeError("x" * 3000)
        case "permanent":
            raise Permanent("given up")
        case "ignore":
            raise Ignore
        case "event":
            return cloudevents.identify(message)
    return message


def columns(messages):
    if any(it.payload == b"crash" for it in messages):
        os._exit(1)
    return [int(it.payload) for it in messages], [it.id for it in messages], [it.context for it in messages]


def reserve(db, message):
    if seconds := SECONDS_BEFORE_POSTPONING.get(message.payload):
        time.sleep(seconds)
        raise Postpone(0)
    reserve_all(db, [message])


def reserve_all(db, messages):
    db.execute(RESERVE, columns(messages))


async def reserve_async(db, message):
    if seconds := SECONDS_BEFORE_POSTPONING.get(message.payload):
        await asyncio.sleep(seconds)
        raise Postpone(0)
    await reserve_all_async(db, [message])


async def reserve_all_async(db, messages):
    await db.execute(RESERVE, columns(messages))


class ReportsStop:
    """The package logs only a signal, and before its loop has noticed that. The workers get the loop's own event."""

    def work(self, concurrency, stop):
        def report():
            while not stop.is_set():
                time.sleep(0.02)
            os.write(1, b"the loop stops\n")  # a daemon must not hold the lock of sys.stdout

        threading.Thread(target=report, daemon=True).start()
        return super().work(concurrency, stop)


def print_outcomes():
    from opentelemetry import metrics

    counter = SimpleNamespace(add=lambda count, attributes, *_: log.info('count=%d inbox.outcome="%s"', count, attributes["inbox.outcome"]))

    class Meter(metrics.NoOpMeter):
        def create_counter(self, *_):
            return counter

    class Provider(metrics.NoOpMeterProvider):
        def get_meter(self, name):
            return Meter(name)

    metrics.set_meter_provider(Provider())


def print_readiness(orders):
    was_ready = None
    while True:
        if (is_ready := orders.is_ready()) != was_ready:
            os.write(1, b"ready: true.\n" if is_ready else b"ready: false.\n")
            was_ready = is_ready
        time.sleep(0.05)


def run(base, pool, handle, handle_list):
    orders = type("Orders", (ReportsStop, base), {})(
        pool,
        env.get("CONSUMER", "orders"),
        bulk(handle_list) if "LIST_SIZE" in env else handle,
        batch_size=int(env.get("LIST_SIZE", "1")),
        concurrency=int(env.get("CONCURRENCY", "4")),
        max_attempts=2,
        backoff=timedelta(0),
        lease=timedelta(seconds=int(env.get("LEASE_SECONDS", "30"))),
        shutdown_timeout=timedelta(seconds=int(env.get("SHUTDOWN_SECONDS", "1"))),
    )
    if "LOG_READINESS" in env:
        threading.Thread(target=print_readiness, args=[orders], daemon=True).start()
    config = {"bootstrap.servers": env["BROKERS"], "group.id": env["GROUP"], **json.loads(env["KAFKA_OPTIONS"])}
    return consume(orders, config, env["TOPIC"].split(","), identify=identify, finish_on_stop="FINISH_ON_STOP" in env)


async def run_async():
    async with AsyncConnectionPool(env["DATABASE_URL"], open=False, **pool_options) as pool:
        await run(AsyncConsumer, pool, reserve_async, reserve_all_async)


logging.basicConfig(format="%(levelname)s %(message)s", level=logging.INFO)
logging.getLogger("psycopg.pool").setLevel(logging.WARNING)
if "LOG_OUTCOMES" in env:
    print_outcomes()
pool_options = {"min_size": 1, "max_size": 10, "timeout": int(env.get("POOL_SECONDS", "30"))}
if "ASYNCIO" in env:
    asyncio.run(run_async())
else:
    with ConnectionPool(env["DATABASE_URL"], open=False, **pool_options) as pool:
        run(Consumer, pool, reserve, reserve_all)
