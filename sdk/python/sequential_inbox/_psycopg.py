"""The consumers for psycopg's pools."""

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Self

from psycopg import AsyncConnection, AsyncCursor, Connection, Cursor, OperationalError
from psycopg.postgres import types
from psycopg.rows import RowMaker
from psycopg_pool import AsyncConnectionPool, ConnectionPool

from ._consumer import Async, Blocking
from ._inbox.deadline import Deadline
from ._inbox.drivers import check_driver
from ._inbox.drivers.psycopg import Psycopg
from ._inbox.isolation import Isolation
from ._inbox.message import Message
from ._inbox.transaction import Database, Transaction, rollback_after_failed_commit
from ._inbox.values import wrong_type
from ._processing.loan import Loan
from ._processing.policy import Policy

TEXT = types["text"].oid


# The fields of a dataclass begin with those of its last base, so these two make `pool` the first argument.
@dataclass
class WithPool:
    pool: ConnectionPool[Any]


@dataclass
class WithAsyncPool:
    pool: AsyncConnectionPool[Any]


@dataclass
class Consumer(Blocking[Callable[[Connection[Any], Message], object]], WithPool):
    """Consumer(pool, name, handle, …). `handle` writes through the connection that it gets, and raises to roll back.

    If gevent patches the process after psycopg is imported, as with `gunicorn --preload`, set PSYCOPG_WAIT_FUNC=wait_poll.
    Otherwise each statement blocks all greenlets.
    """

    def __post_init__(self) -> None:
        super().__post_init__()
        if isinstance(self.pool, AsyncConnectionPool):
            raise TypeError("an AsyncConnectionPool needs an AsyncConsumer")
        check_driver("psycopg")

    def _inbox_database(self, policy: Policy[Any]) -> Database:
        return Pool(self.pool, policy)


@dataclass
class AsyncConsumer(Async[Callable[[AsyncConnection[Any], Message], Awaitable[object]]], WithAsyncPool):
    """AsyncConsumer(pool, name, handle, …) is a Consumer for asyncio.

    A cancel scope of anyio, as in FastAPI, also interrupts the driver's request to cancel the running statement. That
    statement then keeps its locks until it ends, so limit it with statement_timeout.
    """

    def __post_init__(self) -> None:
        super().__post_init__()
        if isinstance(self.pool, ConnectionPool):
            raise TypeError("an AsyncConsumer needs an AsyncConnectionPool")
        check_driver("psycopg")

    def _inbox_database(self, policy: Policy[Any]) -> Database:
        return AsyncPool(self.pool, policy)


@dataclass
class Pool(Database):
    pool: ConnectionPool[Any]
    policy: Policy[Any]

    def pool_key(self) -> object:
        return self.pool

    def pool_size(self) -> float:
        return self.pool.max_size or math.inf  # a null pool can have no limit

    @asynccontextmanager
    async def begin(self, deadline: Deadline, isolation: Isolation | None) -> AsyncIterator[Transaction]:
        pool, is_test, block = self.pool, self.policy.test_pool, None
        with pool.connection() as db, deadline.watch((driver := Psycopg(db)).cut):
            try:
                await (transaction := PsycopgTransaction(driver, deadline)).prepare(is_test)
                async with rollback_after_failed_commit(driver, deadline):
                    with driver.beginning_at(isolation), db.transaction() as block:
                        async with transaction:
                            yield transaction
                    if transaction.is_uncommitted():
                        db.commit()
                transaction.confirm_end()
            except BaseException as error:
                if block is None and not is_test:
                    db.pgconn.finish()
                    if should_drain(pool, error, deadline):
                        pool.drain()
                raise

    async def execute_within(self, within: object, sql: str, values: Mapping[str, object]) -> None:
        if not isinstance(within, Connection):
            raise wrong_type("within", "a Connection of psycopg", within)
        within.execute(sql, values)


@dataclass
class AsyncPool(Database):
    pool: AsyncConnectionPool[Any]
    policy: Policy[Any]

    def pool_key(self) -> object:
        return self.pool

    def pool_size(self) -> float:
        return self.pool.max_size or math.inf  # a null pool can have no limit

    @asynccontextmanager
    async def begin(self, deadline: Deadline, isolation: Isolation | None) -> AsyncIterator[Transaction]:
        pool, is_test, block = self.pool, self.policy.test_pool, None
        async with pool.connection() as db:
            try:
                with deadline.watch((driver := Psycopg(db)).cut), driver.beginning_at(isolation):
                    await (transaction := PsycopgTransaction(driver, deadline)).prepare(is_test)
                    async with rollback_after_failed_commit(driver, deadline):
                        async with db.transaction() as block, transaction:
                            yield transaction
                        if transaction.is_uncommitted():
                            await db.commit()
                    transaction.confirm_end()
            except BaseException as error:
                if block is None and not is_test:
                    db.pgconn.finish()
                    if should_drain(pool, error, deadline):
                        await pool.drain()
                raise

    async def execute_within(self, within: object, sql: str, values: Mapping[str, object]) -> None:
        if not isinstance(within, AsyncConnection):
            raise wrong_type("within", "an AsyncConnection of psycopg", within)
        await within.execute(sql, values)


def should_drain(pool: object, error: BaseException, deadline: Deadline) -> bool:
    """Returns whether to replace all connections of the pool.

    If BEGIN fails at once, the connection has died in the pool, and probably the others too. Each would fail one more call.
    """
    return isinstance(error, OperationalError) and hasattr(pool, "drain") and not deadline.has_passed


def decoded_row(cursor: Cursor[Any] | AsyncCursor[Any]) -> RowMaker[Sequence[Any]]:
    """A row factory. With the client encoding SQL_ASCII, psycopg sends text as UTF-8, but returns it as bytes."""
    if cursor.connection.pgconn.parameter_status(b"client_encoding") != b"SQL_ASCII":
        return tuple
    texts = {index for index, it in enumerate(cursor.description or ()) if it.type_code == TEXT}
    return lambda row: [it.decode() if index in texts and isinstance(it, bytes) else it for index, it in enumerate(row)]


class PsycopgTransaction(Transaction):
    """Enter it inside the block of psycopg's transaction()."""

    driver: Psycopg

    def __init__(self, driver: Psycopg, deadline: Deadline) -> None:
        self.driver, self.db, self.deadline = driver, driver.db, deadline
        self.loan: Loan | None = None

    async def prepare(self, is_test: bool) -> None:
        """Checks whether the connection already has a transaction: a test's, or one of the pool's hooks.

        Call it before psycopg's transaction(), which then makes only a savepoint.
        """
        if is_test:
            await self.driver.begin(None)  # the test may not have run a statement yet
            self.is_outermost = not self.driver.in_transaction()
        elif self.driver.in_transaction():
            await self.check_open_transaction()

    def is_uncommitted(self) -> bool:
        """Returns whether a COMMIT is still needed.

        That happens if the pool's `check` has begun the transaction, so that psycopg's transaction() was only a savepoint.
        """
        return self.is_outermost and self.driver.in_transaction()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        # If a handler has ended the transaction, the proxy has refused to end the handler's savepoints. psycopg still
        # counts them as open, so the connection is of no further use.
        if kind and not self.db.closed and not self.driver.in_transaction():
            await self.abort()

    async def query(self, sql: str, values: Mapping[str, object]) -> Sequence[Sequence[Any]]:
        if isinstance(self.db, Connection):
            return self.db.cursor(row_factory=decoded_row).execute(sql, values).fetchall()
        return await (await self.db.cursor(row_factory=decoded_row).execute(sql, values)).fetchall()

    @asynccontextmanager
    async def lend(self, message: Message | None, in_batch: bool) -> AsyncIterator[tuple[object]]:
        self.loan = loan = Loan(self.driver)
        try:
            yield (loan.proxy(),)
        finally:
            loan.revoke()

    async def abort(self) -> None:
        if self.loan:
            self.loan.revoke()
        await self.driver.disconnect()
