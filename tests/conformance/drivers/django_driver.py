"""Drives django_consumer.py."""

import os
from contextlib import suppress

from django.conf import settings
from django.db import DatabaseError, connection

from commands import EFFECT, MISUSE, act, serve
from django_consumer import Message, drain, process, query


def handle(message: Message) -> None:
    fault = query(EFFECT, *message)[0][0]
    if fault == "swallow":
        with suppress(DatabaseError):
            query("SELECT 1 / 0")
    if fault in ("commit", "rollback"):
        connection.cursor().execute(fault)
    act(fault)


settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}})
serve(
    deliver=lambda it: process(Message(*it), handle),
    drain=lambda it: drain(it[0], handle),
    autocommit=lambda it: query(MISUSE, *it[:2]),
)
