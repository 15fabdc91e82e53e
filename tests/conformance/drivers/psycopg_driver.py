"""Drives psycopg_consumer.py in psycopg's default mode, without autocommit."""

import json
import logging
import sys
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial

import psycopg
from psycopg_pool import ConnectionPool

from commands import MISUSE, Fields, act, serve
from psycopg_consumer import Consumer, Message, Permanent, Postpone, clean, stop_on_signal


def handle(name: str, db: psycopg.Connection, it: Message) -> None:
    payload = it.payload if it.payload_text is None else it.payload_text.encode()
    headers = None if it.headers is None else json.dumps(it.headers)
    values = [clean(value) for value in (name, it.id, it.context, payload, it.type, it.position, headers, it.message_key)]
    fault = db.execute("SELECT effect(%s, %s, %s, %s, %s, %s, %s, %s)", values).fetchall()[0][0]
    match fault:
        case "swallow":
            with suppress(psycopg.Error):
                db.execute("SELECT 1 / 0")
        case "commit" | "rollback":
            db.execute(fault)
        case "abort":
            raise psycopg.Rollback
        case "permanent":
            raise Permanent("the handler refused")
        case "postpone":
            raise Postpone(timedelta(hours=1))
    act(fault, payload)


def consumer(pool: ConnectionPool, fields: Fields) -> Consumer:
    return Consumer(pool, fields.consumer, partial(handle, fields.consumer))


def message(it: Fields) -> Message:
    return Message(it.id, it.context, it.payload, type=it.type, position=it.position, message_key=it.key, headers=it.headers)


def text_message(it: Fields) -> Message:
    return replace(message(it), payload=None, payload_text=(it.payload or b"").decode())


def drain(example: Consumer) -> None:
    while due := example.poll(10):
        for it in due:
            example.process(it)


def work(example: Consumer) -> None:
    stop = stop_on_signal()
    print("ok", flush=True)
    replace(example, max_attempts=5, backoff=timedelta(hours=1), lease=timedelta(seconds=5)).work(3, stop)
    sys.exit()


def autocommit(fields: Fields) -> None:
    with psycopg.connect(autocommit=True) as db:
        db.execute(MISUSE, fields[:2])


def migrate(fields: Fields) -> None:
    with psycopg.connect() as db:
        db.execute(fields.payload or b"")


if __name__ == "__main__":
    logging.basicConfig()
    logging.getLogger("psycopg_consumer").setLevel(logging.INFO)
    # Without prepared statements, so that every PgBouncer works.
    with ConnectionPool(min_size=2, max_size=4, kwargs={"prepare_threshold": None}) as pool:
        serve(
            deliver=lambda it: consumer(pool, it).process(message(it)),
            deliver_text=lambda it: consumer(pool, it).process(text_message(it)),
            put=lambda it: consumer(pool, it).put(message(it)),
            drain=lambda it: drain(consumer(pool, it)),
            work=lambda it: work(consumer(pool, it)),
            autocommit=autocommit,
            migrate=migrate,
        )
