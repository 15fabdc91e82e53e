"""Drives sequential_inbox.Consumer in psycopg's default mode, without autocommit."""

from collections.abc import Callable
from typing import Any

import psycopg
from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer

from python_driver import POOL_TIMEOUT, BlockingDriver


class PsycopgDriver(BlockingDriver):
    def __init__(self, **options: Any) -> None:
        super().__init__()
        # Without prepared statements, so that every PgBouncer works.
        options = {"prepare_threshold": None, **options}
        self.pool = ConnectionPool(min_size=2, max_size=10, timeout=POOL_TIMEOUT, kwargs=options, open=True)

    def new_consumer(self, name: str, handle: Callable[..., Any], **options: Any) -> Consumer:
        return Consumer(self.pool, name, handle, **options)

    async def query(self, db: psycopg.Connection, sql: str, values: dict[str, Any]) -> Any:
        cursor = db.execute(sql, values)
        return cursor.description and cursor.fetchall()[0][0]

    async def borrow(self) -> None:
        with self.pool.connection() as db:
            db.execute("SELECT 1")

    async def roll_back_in_silence(self, db: psycopg.Connection) -> None:
        raise psycopg.Rollback


if __name__ == "__main__":
    PsycopgDriver().run()
