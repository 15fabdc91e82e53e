"""The Driver for asyncpg. It takes SQLAlchemy's adapter of the connection, which keeps track of the transaction."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import Any

from ..._libraries import asyncpg as private
from ..._libraries.sqlalchemy import asyncpg_transaction, begin_asyncpg, replace_asyncpg_commit
from ..._libraries.versions import is_before
from ..isolation import Isolation
from .base import CANCEL_SECONDS, shut_down


def check_asyncpg() -> None:
    """Refuses a version whose close() can leave the socket open if it is cancelled. The session would keep its locks."""
    if is_before(version := import_module("asyncpg").__version__, 0, 32):
        raise RuntimeError(f"asyncpg {version} is too old for sequential-inbox: install 0.32 or later")
    private.check()


class Asyncpg:
    can_cancel = True

    def __init__(self, adapter: Any) -> None:
        self.adapter, self.db = adapter, adapter.driver_connection

    async def begin(self, isolation: Isolation | None) -> None:
        own = self.adapter.isolation_level
        self.adapter.isolation_level = isolation.replace(" ", "_") if isolation else own
        try:
            await begin_asyncpg(self.adapter)
        except Exception:
            if not self.db.is_closed():  # asyncpg would make savepoints of all later transactions, which commit nothing
                raise
        finally:
            self.adapter.isolation_level = own

    def can_commit(self) -> bool:
        outermost = private.outermost_transaction(self.db)
        return outermost is not None and outermost is asyncpg_transaction(self.adapter)

    async def send_rollback(self) -> None:
        await self.db.execute("ROLLBACK")

    def in_transaction(self) -> bool:
        return not self.db.is_closed() and bool(self.db.is_in_transaction())

    is_intact = in_transaction  # asyncpg does not tell whether the transaction has failed

    def cut(self, cancels: bool) -> None:
        """Sends the cancel request itself, because asyncpg's terminate() sends none, and its close() waits for the server."""

        async def cancel() -> None:
            with suppress(Exception):
                await asyncio.wait_for(send(), CANCEL_SECONDS)

        send = private.cancel_request(self.db)
        shut_down(private.socket_of(self.db))
        if cancels:
            threading.Thread(target=asyncio.run, args=[cancel()], daemon=True).start()

    def forbid_cancel(self) -> Callable[[], None]:
        async def commit() -> None:
            try:
                with private.without_command_timeout(self.db):  # our deadline replaces it
                    await transaction.commit()
            except asyncio.CancelledError:
                self.db.terminate()  # this ends the task that is about to send the cancel
                raise

        transaction = asyncpg_transaction(self.adapter)
        replace_asyncpg_commit(self.adapter, commit)
        return lambda: None

    async def disconnect(self) -> None:
        """Does nothing, because asyncpg itself cancels the running statement when its connection is closed."""
