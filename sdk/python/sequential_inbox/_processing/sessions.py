"""The transaction for SQLAlchemy. It works with the synchronous objects, which are also behind those for asyncio."""

import logging
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import cache, lru_cache, partial
from typing import Any

from sqlalchemy import Connection, Dialect, Engine, ExceptionContext, StaticPool, TextClause, event, text
from sqlalchemy.exc import ResourceClosedError
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.util import greenlet_spawn

from .._inbox.deadline import Deadline
from .._inbox.drivers import driver_class
from .._inbox.drivers.base import LOGIN_SECONDS, Driver, lacks_login_limit
from .._inbox.errors import NoTest, StricterIsolation, add_reason, log_callback
from .._inbox.isolation import ISOLATIONS, Isolation, is_stricter
from .._inbox.message import Message
from .._inbox.transaction import ENDED, REVOKED, Transaction, rollback_after_failed_commit
from .._libraries import sqlalchemy as private
from .policy import Policy

type NewSession = Callable[..., Session | AsyncSession]

NO_TEST = (
    "test_pool is set, but no test has begun a transaction: this one has ended when the pool got its connection back. "
    "Outside tests, remove that option. A test must lend its connection, or set pool_reset_on_return=None"
)

log = logging.getLogger("sequential_inbox")


@lru_cache(maxsize=1024)
def to_statement(sql: str, *names: str) -> TextClause:
    return text(sql.replace(":", r"\:") % {name: f":{name}" for name in names})


def limit_logins(engine: Engine) -> None:
    if engine.driver == "psycopg2" and not event.contains(engine, "do_connect", on_connect):
        event.listen(engine, "do_connect", on_connect)


def on_connect(dialect: Dialect, _: object, arguments: Sequence[object], options: dict[str, object]) -> None:
    if lacks_login_limit(dialect.driver, {"dsn": arguments} | options):
        options["connect_timeout"] = LOGIN_SECONDS


def on_error(context: ExceptionContext) -> None:
    """Runs before SQLAlchemy closes a broken connection.

    SQLAlchemy then also discards all other connections of the pool, which is needless if our deadline has cut this one.
    """
    if deadline := getattr(context.connection, "_inbox_deadline", None):
        add_reason(context.original_exception)
        if deadline.has_passed:
            context.invalidate_pool_on_disconnect = False


class Loan:
    """A session that one handler can use, on a Connection that refuses its statements afterwards."""

    def __init__(self, session: Session | AsyncSession, root: SessionTransaction | None, connection: Connection) -> None:
        assert root is not None
        self.session, self.root, self.connection = session, root, connection
        self.message: Message | None = None
        self.is_revoked = False
        self.stricter_isolation: Isolation | None = None  # a level that the handler has asked for, but does not have
        self.statements: set[object] = set()  # the handler's running statements
        root.session.connection(bind_arguments={"bind": connection})  # the session now uses this Connection for its engine

    def hand_over(self, message: Message | None, driver: Driver) -> None:
        self.message = message
        # The session and its ORM objects run all their SQL through these methods.
        for name in "execute", "scalar", "exec_driver_sql":
            setattr(self.connection, name, self.guard(partial(getattr(Connection, name), self.connection), driver))

    def watch_isolation(self) -> None:
        """Raises if the handler asks its session for a stricter isolation level. SQLAlchemy would only warn, and go on."""
        session, connect = self.root.session, self.root.session.connection

        def connection(bind_arguments: Any = None, execution_options: Any = None, **others: Any) -> Connection:
            asked = str((execution_options or {}).get("isolation_level")).lower().replace("_", " ")
            if level := next((it for it in ISOLATIONS if it == asked), None):
                if is_stricter(level, self.connection.exec_driver_sql("SHOW transaction_isolation").scalar()):
                    self.stricter_isolation = level
                    raise StricterIsolation(level)
                execution_options = {name: it for name, it in execution_options.items() if name != "isolation_level"}
            return connect(bind_arguments, execution_options, **others)

        vars(session)["connection"] = connection

    def guard[T](self, method: Callable[..., T], driver: Driver) -> Callable[..., T]:
        def guarded(*arguments: object, **options: object) -> T:
            self.statements.add(statement := object())  # before the check, so that lend() either refuses it or sees it
            try:
                if self.is_revoked:
                    raise ResourceClosedError(REVOKED)
                if not driver.in_transaction():  # the Connection would begin another one, which the handler could commit
                    raise ResourceClosedError(ENDED)
                return method(*arguments, **options)
            finally:
                self.statements.remove(statement)

        return guarded


@asynccontextmanager
async def open_session(new_session: NewSession, connection: Connection) -> AsyncIterator[Loan]:
    """Yields a session on the connection, and commits it after the block.

    The commit() is explicit because it raises if the transaction has already ended. The end of session.begin() would accept
    that in silence.
    """
    # If a hook of the engine has used the Connection, a session would by default leave the COMMIT to that hook.
    session = new_session(close_resets_only=False, join_transaction_mode="control_fully")
    if isinstance(session, Session):
        with session, session.begin() as root:
            yield Loan(session, root, connection)
            root.commit()
    else:
        async with session, session.begin() as async_root:
            yield await greenlet_spawn(Loan, session, async_root.sync_transaction, connection)
            await async_root.commit()


@asynccontextmanager
async def begin(
    new_session: NewSession, connection: Connection, deadline: Deadline, isolation: Isolation | None, policy: Policy[Any]
) -> AsyncIterator[SqlalchemyTransaction]:
    if not event.contains(connection.dialect, "handle_error", on_error):
        event.listen(connection.dialect, "handle_error", on_error)
    transaction = SqlalchemyTransaction(new_session, connection, deadline)
    if policy.test_pool and (connection.in_transaction() or transaction.driver.in_transaction()):
        transaction = Savepoint(new_session, connection := stand_in(connection), deadline)
    vars(connection)["_inbox_deadline"] = deadline
    async with AsyncExitStack() as stack:
        stack.push_async_exit(transaction.end)
        stack.push_async_callback(transaction.clean_up)
        stack.enter_context(deadline.watch(transaction.driver.cut))
        await stack.enter_async_context(rollback_after_failed_commit(transaction.driver, deadline))
        # This comes before the session's after_begin hooks, which may run SQL.
        await transaction.begin_now(isolation, is_required=isolation == policy.isolation)
        transaction.loan = await stack.enter_async_context(open_session(new_session, connection))
        yield transaction
        private.replace_commit(connection, transaction.commit)


class SqlalchemyTransaction(Transaction):
    """A single message's handler gets the session of the transaction itself, and each handler of a batch a new one."""

    loan: Loan

    def __init__(self, new_session: NewSession, connection: Connection, deadline: Deadline) -> None:
        self.new_session, self.connection, self.deadline = new_session, connection, deadline
        self.pooled: Any = connection.connection
        self.is_asyncpg = connection.dialect.driver == "asyncpg"
        db = self.pooled.dbapi_connection if self.is_asyncpg else self.pooled.driver_connection
        self.driver = driver_class(connection.dialect.driver)(db)
        self.batch: list[tuple[Loan, AsyncExitStack]] = []
        self.has_begun = False

    async def run[T](self, function: Callable[[], T]) -> T:
        return await greenlet_spawn(function) if self.connection.dialect.is_async else function()

    async def begin_now(self, isolation: Isolation | None, is_required: bool) -> None:
        """Sends BEGIN, unless a hook of the engine has already begun a transaction.

        If that hook has run a query, changing the isolation level fails. We therefore try only if `is_required`, which
        means that the user has asked for this level.
        """
        if self.driver.in_transaction():  # a hook of the engine may have run a statement
            # check_open_transaction() runs a query, after which the level is fixed.
            if isolation and is_required and self.driver.can_commit():
                await self.run(partial(self.send, f"SET TRANSACTION ISOLATION LEVEL {isolation}"))
            await self.check_open_transaction()
        if self.pooled.dbapi_connection.autocommit:
            await self.run(self.suspend_autocommit)
        if not self.driver.in_transaction():
            await self.driver.begin(isolation)
        self.has_begun = True

    def send(self, sql: str) -> None:
        self.pooled.cursor().execute(sql)

    async def clean_up(self) -> None:
        """Discards the connection if it may still be in a transaction.

        SQLAlchemy has not seen an interrupted BEGIN, and its pool rolls back only the transactions that it knows of.
        """
        if self.pooled.is_valid and (not self.has_begun or self.driver.in_transaction()):
            await self.run(self.connection.invalidate)

    def suspend_autocommit(self) -> None:
        """Switches autocommit off until the pool has the connection back.

        execution_options() could do that too, but would not restore an autocommit that was set in connect_args.
        """
        db = self.pooled.dbapi_connection
        name, off = ("isolation_level", None) if self.is_asyncpg else ("autocommit", False)
        own = getattr(db, name)
        setattr(db, name, off)
        private.at_checkin(self.pooled, lambda it: setattr(it, name, own))

    def commit(self) -> None:
        self.send_commit()
        self.confirm_end()
        self.deadline.lift()  # the handler's after_commit hooks may take long
        if self.loan.message is None:
            private.wrap_after_commit_hooks(self.loan.root.session, self.run_hook)

    def send_commit(self) -> None:
        private.send_commit(self.connection)

    def run_hook(self, hook: Callable[[], object]) -> None:
        """Lets all after_commit hooks run, even if one fails.

        SQLAlchemy stops at the first failure, but with a bulk handler, the later hooks may belong to other messages.
        """
        try:
            hook()
        except Exception as error:
            log_callback(self.deadline.consumer, None, error)

    async def query(self, sql: str, values: Mapping[str, object]) -> Sequence[Sequence[Any]]:
        return await self.run(lambda: Connection.execute(self.connection, to_statement(sql, *values), values).all())

    @asynccontextmanager
    async def lend(self, message: Message | None, in_batch: bool) -> AsyncIterator[tuple[object]]:
        loan = await self.add_to_batch() if in_batch else self.loan
        loan.hand_over(message, self.driver)
        if self.is_outermost:  # a test's transaction keeps its level
            loan.watch_isolation()
        try:
            yield (loan.session,)
            if loan.stricter_isolation:  # the handler has swallowed the error
                raise StricterIsolation(loan.stricter_isolation)
            await self.flush(loan)
        finally:
            self.revoke(loan)
            if is_busy := bool(loan.statements):  # such a statement could run after the end of the transaction
                await self.abort()
        if is_busy:
            raise RuntimeError("the handler has returned while one of its statements was running")

    async def flush(self, loan: Loan) -> None:
        await self.run(partial(private.prepare_commit, loan.root))

    async def add_to_batch(self) -> Loan:
        """Opens a session for the next handler of a batch.

        The session gets its own Connection for the same driver connection, and believes that it has begun a transaction
        there.
        """
        if not self.batch:
            # Flush the transaction's own session now. It also runs the hooks that are registered for all sessions, and none
            # may run after inbox_done().
            await self.flush(self.loan)
        connection, stack = private.copy_without_transaction(self.connection), AsyncExitStack()
        loan = await stack.enter_async_context(open_session(self.new_session, connection))
        self.batch.append((loan, stack))
        return loan

    def revoke(self, loan: Loan) -> None:
        loan.is_revoked = True
        if self.batch:  # from now on, the end of that session only runs its hooks
            private.disarm(loan.connection)

    async def end(self, kind: Any, error: BaseException | None, traceback: Any) -> bool:
        """Commits or rolls back each session of a batch, as the transaction has ended, so that its hooks run.

        After the commit, a hook's error is only logged.
        """
        is_from_hook = self.has_ended and isinstance(error, Exception)
        if error and is_from_hook:
            log_callback(self.deadline.consumer, self.loan.message, error)
        for loan, stack in self.batch:
            try:
                if self.has_ended:
                    await stack.aclose()
                else:  # the end of its block would only close a flushed session, without its after_rollback hooks
                    await self.run(loan.root.session.rollback)
                    await stack.__aexit__(kind, error, traceback)
            except Exception as failure:
                log_callback(self.deadline.consumer, loan.message, failure)
        return is_from_hook

    async def abort(self) -> None:
        self.revoke(self.batch[-1][0] if self.batch else self.loan)
        if not self.pooled.is_valid:  # the pool has it back
            return
        await self.driver.disconnect()
        await self.run(self.connection.invalidate)


class Savepoint(SqlalchemyTransaction):
    """Takes the place of the transaction within a test's transaction. Its Connection comes from stand_in()."""

    is_outermost = False
    # Whether the test's transaction is still open after the pool has got the connection back. None if the test keeps the
    # connection.
    outlives_checkin: bool | None = None

    async def begin_now(self, isolation: Isolation | None, is_required: bool) -> None:
        private.at_checkin(self.pooled, self.on_checkin)
        await self.run(partial(self.send, "SAVEPOINT sequential_inbox"))
        self.has_begun = True

    def send_commit(self) -> None:
        self.send("RELEASE sequential_inbox")

    async def clean_up(self) -> None:
        if self.has_begun and not self.has_ended and self.pooled.is_valid:
            await self.run(partial(self.send, "ROLLBACK TO sequential_inbox"))
            await self.run(self.send_commit)

    def on_checkin(self, _: object) -> None:
        self.outlives_checkin = self.driver.in_transaction()

    def check_after_release(self) -> None:
        """Raises if test_pool is set outside a test.

        A transaction that a hook of the engine has begun looks like a test's, until the pool gets the connection back and
        rolls it back.
        """
        if self.outlives_checkin is False and not isinstance(self.connection.engine.pool, StaticPool):
            raise NoTest(NO_TEST)
        if self.outlives_checkin is not None:  # a StaticPool, or a pool without a reset, can be a test's or not
            warn_of_test_pool(self.deadline.consumer)


@cache
def warn_of_test_pool(consumer: str) -> None:
    log.warning("%s: test_pool is set, so nothing is committed", consumer)


def stand_in(connection: Connection) -> Connection:
    """Returns a copy of the Connection whose sessions only believe that they begin and end the transaction.

    The test's own Connection stays as it is.
    """
    connection = private.copy_without_transaction(connection)
    private.disarm(connection)
    return connection
