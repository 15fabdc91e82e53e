"""The transaction for SQLAlchemy. It works with the synchronous objects, which are also behind those for asyncio."""

import logging
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from copy import copy
from functools import partial
from typing import Any, TypeVar, cast

import psycopg
from sqlalchemy import Connection, Engine, text
from sqlalchemy.exc import ResourceClosedError
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.util import greenlet_spawn

from ._connections import begin_now, cut, cut_asyncpg, disconnect, is_in_transaction
from ._deadline import Deadline
from ._transaction import REVOKED

T = TypeVar("T")

log = logging.getLogger("sequential_inbox")


class Loan:
    """A session that one handler can use, on a Connection that refuses its statements afterwards."""

    def __init__(self, session: Session | AsyncSession, root: SessionTransaction | None, connection: Connection) -> None:
        assert root is not None
        self.session, self.root = session, root
        self.is_revoked = False
        self.statements: set[object] = set()  # those of the handler that are running
        # The session and its ORM objects run all their SQL through these methods.
        for name in "execute", "scalar", "exec_driver_sql":
            setattr(connection, name, self.guard(partial(getattr(Connection, name), connection)))
        root.session.connection(bind_arguments={"bind": connection})  # it now uses this one for its engine

    def guard(self, method: Callable[..., T]) -> Callable[..., T]:
        def guarded(*arguments: object, **options: object) -> T:
            self.statements.add(statement := object())  # before the check, so that lend() either refuses it or sees it
            try:
                if self.is_revoked:
                    raise ResourceClosedError(REVOKED)
                return method(*arguments, **options)
            finally:
                self.statements.remove(statement)

        return guarded


@asynccontextmanager
async def open_session(engine: Engine | AsyncEngine, connection: Connection) -> AsyncIterator[Loan]:
    """commit() raises if the transaction has ended, which the end of its block would accept in silence."""
    if isinstance(engine, Engine):
        with Session(engine, close_resets_only=False) as session, session.begin() as root:
            yield Loan(session, root, connection)
            root.commit()
    else:
        async with AsyncSession(engine, close_resets_only=False) as async_session, async_session.begin() as async_root:
            yield await greenlet_spawn(Loan, async_session, async_root.sync_transaction, connection)
            await async_root.commit()


@asynccontextmanager
async def begin(engine: Engine | AsyncEngine, connection: Connection, deadline: Deadline) -> AsyncIterator["OrmTransaction"]:
    transaction = OrmTransaction(engine, connection, deadline)
    async with AsyncExitStack() as stack:
        stack.push_async_exit(transaction.end_batch)
        stack.enter_context(deadline.watch(transaction.cut))
        transaction.loan = await stack.enter_async_context(open_session(engine, connection))
        await transaction.begin_now()
        yield transaction


class OrmTransaction:
    """A single message's handler gets the session of the transaction itself, and each handler of a batch a new one."""

    loan: Loan

    def __init__(self, engine: Engine | AsyncEngine, connection: Connection, deadline: Deadline) -> None:
        self.engine, self.connection, self.deadline = engine, connection, deadline
        self.pooled = connection.connection
        self.driver = cast(Any, self.pooled.driver_connection)
        self.is_psycopg = isinstance(self.driver, psycopg.Connection | psycopg.AsyncConnection)
        self.cut = partial(cut if self.is_psycopg else cut_asyncpg, self.driver)
        self.batch: list[tuple[Loan, Connection, AsyncExitStack]] = []

        def commit() -> None:
            Connection._commit_impl(connection)
            deadline.lift()  # the handler's after_commit hooks may take long

        vars(connection)["_commit_impl"] = commit

    async def run(self, function: Callable[[], T]) -> T:
        return await greenlet_spawn(function) if isinstance(self.engine, AsyncEngine) else function()

    async def begin_now(self) -> None:
        if self.is_psycopg:
            await begin_now(self.driver)
        elif not self.driver.is_in_transaction():
            with suppress(Exception):  # as for psycopg
                await self.pooled._start_transaction()

    async def query(self, sql: str, values: Mapping[str, object]) -> Sequence[Sequence[Any]]:
        statement = text(sql.replace(":", r"\:") % {name: f":{name}" for name in values})
        return await self.run(lambda: Connection.execute(self.connection, statement, values).all())

    @asynccontextmanager
    async def lend(self, in_batch: bool) -> AsyncIterator[tuple[object]]:
        loan = await self.add_to_batch() if in_batch else self.loan
        try:
            yield (loan.session,)
            await self.flush(loan)
        finally:
            self.revoke(loan)
            if is_busy := bool(loan.statements):  # such a statement could run after the end of the transaction
                await self.abort()
        if is_busy:
            raise RuntimeError("the handler has returned while one of its statements was running")

    async def flush(self, loan: Loan) -> None:
        """Does the first half of commit(): it runs the before_commit hooks and flushes, and commit() repeats neither.

        The public prepare() is only for two-phase commits.
        """
        await self.run(loan.root._prepare_impl)

    async def add_to_batch(self) -> Loan:
        """The session gets its own Connection for the same driver connection, and believes that it has begun there."""
        if not self.batch:
            await self.flush(self.loan)  # hooks of all sessions must not run after inbox_done()
        connection, stack = copy(self.connection), AsyncExitStack()
        connection._transaction = None
        loan = await stack.enter_async_context(open_session(self.engine, connection))
        self.batch.append((loan, connection, stack))
        return loan

    def revoke(self, loan: Loan) -> None:
        loan.is_revoked = True
        if self.batch:  # from now on, the end of that session only runs its hooks
            vars(self.batch[-1][1]).update(_commit_impl=lambda: None, _rollback_impl=lambda: None)

    async def end_batch(self, kind: Any, error: BaseException | None, traceback: Any) -> None:
        """Lets each session end as the transaction has. If its hooks fail, those of the other messages still run."""
        for loan, _, stack in self.batch:
            try:
                if kind:  # the end of its block would only close a flushed session, without its after_rollback hooks
                    await self.run(loan.root.session.rollback)
                await stack.__aexit__(kind, error, traceback)
            except Exception as failure:
                log.warning("the end of a session has failed with %s", type(failure).__name__)

    def is_intact(self) -> bool:
        return is_in_transaction(self.driver) if self.is_psycopg else bool(self.driver.is_in_transaction())

    async def abort(self) -> None:
        self.revoke(self.batch[-1][0] if self.batch else self.loan)
        if not self.pooled.is_valid:  # the pool has it back
            return
        if self.is_psycopg:  # asyncpg cancels when it is closed
            await disconnect(self.driver)
        await self.run(self.connection.invalidate)
