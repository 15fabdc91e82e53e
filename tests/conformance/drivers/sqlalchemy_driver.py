"""Drives sequential_inbox.sqlalchemy.AsyncConsumer with asyncpg."""

from collections.abc import Callable
from typing import Any

from sequential_inbox.sqlalchemy import AsyncConsumer
from sqlalchemy.ext.asyncio import create_async_engine

from python_driver import POOL_TIMEOUT, AsyncDriver
from sqlalchemy_sync_driver import SessionDriver


class SqlalchemyDriver(SessionDriver, AsyncDriver):
    def __init__(self) -> None:
        super().__init__()
        self.engine = create_async_engine(
            "postgresql+asyncpg://", pool_size=10, max_overflow=0, pool_timeout=POOL_TIMEOUT, connect_args={"timeout": POOL_TIMEOUT}
        )

    def new_consumer(self, name: str, handle: Callable[..., Any], **options: Any) -> AsyncConsumer:
        return AsyncConsumer(self.engine, name, handle, **options)

    async def borrow(self) -> None:
        async with self.engine.connect() as db:
            await db.exec_driver_sql("SELECT 1")


SqlalchemyDriver().run()
