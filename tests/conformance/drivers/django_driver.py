"""Drives sequential_inbox.django.Consumer."""

import os
from collections.abc import Callable
from typing import Any

import django
from django.conf import settings
from django.db import connection, transaction
from sequential_inbox.django import Consumer

from python_driver import BlockingDriver


class DjangoDriver(BlockingDriver):
    def handler(self, name: str) -> Callable[..., Any]:
        handle = super().handler(name)
        return lambda it: handle(connection, it)

    def new_consumer(self, name: str, handle: Callable[..., Any], **options: Any) -> Consumer:
        return Consumer(name, handle, **options)

    async def query(self, db: Any, sql: str, values: dict[str, Any]) -> Any:
        with db.cursor() as cursor:
            cursor.execute(sql, values)
            return cursor.description and cursor.fetchone()[0]

    async def roll_back_in_silence(self, db: Any) -> None:
        transaction.set_rollback(True)


settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}})
django.setup()
DjangoDriver().run()
