"""Drives psycopg_consumer.py in psycopg's default mode, without autocommit."""

from contextlib import suppress

import psycopg
from psycopg_pool import ConnectionPool

from commands import EFFECT, MISUSE, Fields, act, serve
from psycopg_consumer import Message, drain, process, without_nul


def handle(db: psycopg.Connection, message: Message) -> None:
    fault = db.execute(EFFECT, without_nul(*message)).fetchall()[0][0]
    if fault == "swallow":
        with suppress(psycopg.Error):
            db.execute("SELECT 1 / 0")
    if fault in ("commit", "rollback"):
        db.execute(fault)
    act(fault)


def autocommit(fields: Fields) -> None:
    with psycopg.connect(autocommit=True) as db:
        db.execute(MISUSE, fields[:2])


def migrate(fields: Fields) -> None:
    with psycopg.connect() as db:
        db.execute(fields[3] or b"")


if __name__ == "__main__":
    # Without prepared statements, so that every PgBouncer works.
    with ConnectionPool(min_size=2, kwargs={"prepare_threshold": None}) as pool:
        serve(
            deliver=lambda it: process(pool, Message(*it), handle),
            drain=lambda it: drain(pool, it[0], handle),
            autocommit=autocommit,
            migrate=migrate,
        )
