"""Drives sequential_inbox.sqlalchemy.Consumer with psycopg."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from sequential_inbox.sqlalchemy import Consumer
from sqlalchemy import create_engine, event, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from python_driver import POOL_TIMEOUT, BlockingDriver, Driver, settled


def swallow_an_error(session: Session) -> None:
    with suppress(DBAPIError):
        session.execute(text("SELECT 1 / 0"))


class SessionDriver(Driver):
    """Uses a Session or an AsyncSession."""

    async def query(self, db: Any, sql: str, values: dict[str, Any]) -> Any:
        return await settled(db.scalar(text(sql % {name: f":{name}" for name in values}), values))

    async def roll_back_in_silence(self, db: Any) -> None:
        await settled(db.close())

    async def act(self, db: Any, fault: str) -> None:
        if fault in ("commit", "rollback"):
            await settled(getattr(db, fault)())
        if fault == "before_commit":
            event.listen(getattr(db, "sync_session", db), "before_commit", swallow_an_error)


class SqlalchemySyncDriver(SessionDriver, BlockingDriver):
    def __init__(self) -> None:
        super().__init__()
        url = f"postgresql+psycopg://?connect_timeout={POOL_TIMEOUT}"
        # Without the client_encoding, SQLAlchemy cannot connect to a database in SQL_ASCII.
        self.engine = create_engine(url, pool_size=10, max_overflow=0, pool_timeout=POOL_TIMEOUT, client_encoding="utf8")

    def new_consumer(self, name: str, handle: Callable[..., Any], **options: Any) -> Consumer:
        return Consumer(self.engine, name, handle, **options)

    async def borrow(self) -> None:
        with self.engine.connect() as db:
            db.exec_driver_sql("SELECT 1")


if __name__ == "__main__":
    SqlalchemySyncDriver().run()
