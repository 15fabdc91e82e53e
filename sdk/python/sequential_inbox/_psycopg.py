"""The consumers for psycopg's pools."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, nullcontext
from dataclasses import dataclass
from functools import cache
from importlib.resources import files
from typing import Any, NoReturn

from psycopg import AsyncConnection, Connection, InterfaceError, OperationalError
from psycopg.rows import tuple_row
from psycopg_pool import AsyncConnectionPool, ConnectionPool

from ._connections import Psycopg, cut, disconnect, is_in_transaction
from ._consumers import Async, Blocking
from ._deadline import Deadline
from ._message import Message
from ._policy import check_name
from ._transaction import REVOKED, Transaction
from ._values import wrong_type


# The fields of a dataclass begin with those of its last base, so these two make `pool` the first argument.
@dataclass
class WithPool:
    pool: ConnectionPool[Any]


@dataclass
class WithAsyncPool:
    pool: AsyncConnectionPool[Any]


@dataclass
class Consumer(Blocking[Callable[[Connection[Any], Message], object]], WithPool):
    """Consumer(pool, name, handle, …). `handle` writes through the connection that it gets, and raises to roll back."""

    def __post_init__(self) -> None:
        super().__post_init__()
        if isinstance(self.pool, AsyncConnectionPool):
            raise TypeError("an AsyncConnectionPool needs an AsyncConsumer")

    @asynccontextmanager
    async def _begin(self, deadline: Deadline) -> AsyncIterator[Transaction]:
        with self.pool.connection() as db, deadline.watch(lambda: cut(db)), ExitStack() as transaction:
            try:
                transaction.enter_context(db.transaction())
            except OperationalError:
                if can_drain(self.pool):
                    self.pool.drain()
                raise
            yield PsycopgTransaction(db, deadline)


@dataclass
class AsyncConsumer(Async[Callable[[AsyncConnection[Any], Message], Awaitable[object]]], WithAsyncPool):
    """AsyncConsumer(pool, name, handle, …) is a Consumer for asyncio."""

    def __post_init__(self) -> None:
        super().__post_init__()
        if isinstance(self.pool, ConnectionPool):
            raise TypeError("an AsyncConsumer needs an AsyncConnectionPool")

    @asynccontextmanager
    async def _begin(self, deadline: Deadline) -> AsyncIterator[Transaction]:
        async with self.pool.connection() as db, AsyncExitStack() as transaction:
            transaction.enter_context(deadline.watch(lambda: cut(db)))
            try:
                await transaction.enter_async_context(db.transaction())
            except OperationalError:
                if can_drain(self.pool):
                    await self.pool.drain()
                raise
            yield PsycopgTransaction(db, deadline)


def can_drain(pool: object) -> bool:
    """If BEGIN fails, the connection has died in the pool, and probably the others too. Each would cost another failure.

    psycopg_pool can replace them all since version 3.3.
    """
    return hasattr(pool, "drain")


def install(database: ConnectionPool[Any] | Connection[Any], schema: str = "inbox") -> None:
    """Installs or upgrades the inbox, and leaves a newer one as it is. In an open transaction, you commit it."""
    check_name("schema", schema)
    if not isinstance(database, ConnectionPool | Connection):
        raise wrong_type("database", "a ConnectionPool or a Connection of psycopg", database)
    script = files("sequential_inbox").joinpath("inbox.sql").read_text(encoding="utf-8")
    with nullcontext(database) if isinstance(database, Connection) else database.connection() as db, db.transaction():
        db.execute("SELECT set_config('inbox_install.schema', %s, true)", [schema])
        db.execute("SET LOCAL inbox_install.keep_newer = on")
        db.execute(script)


@cache
def revoked(connection_class: type) -> type:
    """Returns a subclass that cannot reach the server: each statement, cancel() and close() begins by reading `pgconn`."""

    def refuse(_: object) -> NoReturn:
        raise InterfaceError(REVOKED)

    members = {"__slots__": (), "pgconn": property(refuse), "__repr__": object.__repr__, "__del__": lambda _: None}
    return type("RevokedConnection", (connection_class,), members)


class PsycopgTransaction:
    def __init__(self, db: Psycopg, deadline: Deadline) -> None:
        self.db, self.deadline = db, deadline
        self.alias: object | None = None

    async def query(self, sql: str, values: Mapping[str, object]) -> Sequence[Sequence[Any]]:
        if isinstance(self.db, Connection):
            return self.db.cursor(row_factory=tuple_row).execute(sql, values).fetchall()
        return await (await self.db.cursor(row_factory=tuple_row).execute(sql, values)).fetchall()

    @asynccontextmanager
    async def lend(self, in_batch: bool) -> AsyncIterator[tuple[object]]:
        # The handler gets a second object with the class and the state of the connection. Unlike with a proxy, its
        # cursors, savepoints and pipelines refer to that object too, so none of them leads around revoke().
        self.alias = object.__new__(type(self.db))
        self.alias.__dict__ = self.db.__dict__
        try:
            yield (self.alias,)
        finally:
            self.revoke()

    def revoke(self) -> None:
        """A statement that has begun holds the connection's lock, so it ends before our next one."""
        if self.alias is not None:
            connection_class: type = type(self.db)
            self.alias.__class__ = revoked(connection_class)

    def is_intact(self) -> bool:
        return is_in_transaction(self.db)

    async def abort(self) -> None:
        self.revoke()
        await disconnect(self.db)
