"""Drives django_consumer.py."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from django.conf import settings
from django.db import DatabaseError, connection, transaction

from commands import EFFECT, MISUSE, act, serve
from django_consumer import Message, drain, process, query


def handle(message: Message) -> None:
    fault = query(EFFECT, *message)[0][0]
    if fault == "swallow":
        with suppress(DatabaseError):
            query("SELECT 1 / 0")
    if fault in ("commit", "rollback"):
        connection.cursor().execute(fault)
    if fault == "abort":
        transaction.set_rollback(True)
    act(fault, message.payload)


settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}})
threads = ThreadPoolExecutor(2)
serve(
    deliver=lambda it: process(Message(*it[:6]), handle),
    drain=lambda it: list(threads.map(drain, [it.consumer] * 2, [handle] * 2)),  # two at once must honour `alone`
    autocommit=lambda it: query(MISUSE, *it[:2]),
)
