"""Drives sequential_inbox.AsyncConsumer."""

from collections.abc import Callable
from functools import cached_property
from typing import Any

import psycopg
from psycopg_pool import AsyncConnectionPool
from sequential_inbox import AsyncConsumer

from python_driver import POOL_TIMEOUT, AsyncDriver


class AsyncioDriver(AsyncDriver):
    @cached_property
    def pool(self) -> AsyncConnectionPool:
        """Is made at its first use, because it needs the event loop."""
        return AsyncConnectionPool(min_size=2, max_size=10, timeout=POOL_TIMEOUT, open=True)

    def new_consumer(self, name: str, handle: Callable[..., Any], **options: Any) -> AsyncConsumer:
        return AsyncConsumer(self.pool, name, handle, **options)

    async def query(self, db: psycopg.AsyncConnection, sql: str, values: dict[str, Any]) -> Any:
        cursor = await db.execute(sql, values)
        return cursor.description and (await cursor.fetchall())[0][0]

    async def borrow(self) -> None:
        async with self.pool.connection() as db:
            await db.execute("SELECT 1")

    async def roll_back_in_silence(self, db: psycopg.AsyncConnection) -> None:
        raise psycopg.Rollback


AsyncioDriver().run()
