"""Drives sequential_inbox.django.Consumer."""

import os
from collections.abc import Callable
from contextlib import closing
from typing import Any

import django
from django.conf import settings
from django.db import connection, connections, transaction
from sequential_inbox.django import Consumer

from python_driver import COUNTS, POOL_TIMEOUT, BlockingDriver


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

    async def call(self, method: Callable[..., Any], argument: object) -> None:
        await super().call(method, argument)
        connections.close_all()  # as at the end of a request

    async def borrow(self) -> None:
        with closing(connections.create_connection("default")) as db:
            await self.query(db, "SELECT 1", {})

    async def roll_back_in_silence(self, db: Any) -> None:
        transaction.set_rollback(True)


# Django has no pool by default, but the manual recommends one with `concurrency`.
options = {"pool": {"min_size": 2, "max_size": 10, "timeout": POOL_TIMEOUT}} if COUNTS.get("concurrency", 1) > 1 else {}
database = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"], "OPTIONS": options}
settings.configure(DATABASES={"default": database})
django.setup()
DjangoDriver().run()
