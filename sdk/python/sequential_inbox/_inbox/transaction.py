"""The interface that each driver or ORM implements, and the code that runs a transaction safely through it."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from contextvars import ContextVar
from typing import Any

from .._styles.style import Style
from .._styles.tasks import Tasks
from .deadline import Deadline
from .drivers.base import Driver
from .errors import NO_CONNECTION, READ_ONLY, ForeignTransaction, add_reason, has_outdated_library, is_lost, sqlstate
from .isolation import Isolation
from .message import Message
from .patience import Patience, commits_of
from .settings import Settings

type Arguments = Mapping[str, object]

REVOKED = "the handler has ended, so its connection can no longer be used"
ENDED = "the inbox's transaction or its session has ended: a handler must not commit or roll back, but it can use savepoints"
FOREIGN = (
    "the pool's connection was inside a transaction that the inbox must not commit, and is now closed: "
    "if that is a test's, give the consumer test_pool=True"
)
NOT_COMMITTED = "the transaction was not committed: a handler or hook may have left a savepoint open, or closed the connection"
HAS_WRITTEN = "SELECT pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL"

# Is called when a transaction of the current thread or task has got its connection, and has begun.
on_begin: ContextVar[Callable[[], None] | None] = ContextVar("sequential_inbox on_begin", default=None)


class Transaction(ABC):
    deadline: Deadline
    driver: Driver
    is_outermost = True  # false for a savepoint in the transaction of a test
    has_ended = False  # whether it is known to have committed; only confirm_end() sets it

    @abstractmethod
    async def query(self, sql: str, values: Arguments) -> Sequence[Sequence[Any]]:
        """Runs a statement with placeholders of the form %(name)s, and returns its rows."""

    @abstractmethod
    def lend(self, message: Message | None, in_batch: bool) -> AbstractAsyncContextManager[tuple[object, ...]]:
        """Returns the handler's arguments before the message. With a timeout, the block runs in another thread or task.

        The end of the block writes what an ORM has held back (W2), and revokes the arguments (W4). Within it, no
        statement runs after the end of the transaction. If a callback fails after the commit, that is only logged,
        with the id of `message`, which is None for a list.
        """

    def is_intact(self) -> bool:
        """Returns false if the driver knows, without asking the server, that a handler has ended or aborted it."""
        return self.driver.is_intact()

    async def check_open_transaction(self) -> None:
        """Decides about a transaction that was already open when the pool handed out the connection.

        A hook of the pool that runs a statement begins one at each checkout, and we can use it. A transaction that has
        written, or that we cannot commit, is somebody else's, so this raises ForeignTransaction.
        """
        if not self.driver.can_commit() or (await self.query(HAS_WRITTEN, {}))[0][0]:
            raise ForeignTransaction(FOREIGN)

    def confirm_end(self) -> None:
        """Checks that the commit has ended the transaction, and has not just released a savepoint.

        Call it before others can use the connection.
        """
        if self.is_outermost and self.driver.in_transaction():
            raise ConnectionError(NOT_COMMITTED)
        self.has_ended = True

    def check_after_release(self) -> None:
        """Raises if the pool has undone the commit when it got the connection back."""

    @abstractmethod
    async def abort(self) -> None:
        """Cancels the running statement and closes the connection, even while the handler is using it."""


@asynccontextmanager
async def rollback_after_failed_commit(driver: Driver, deadline: Deadline) -> AsyncIterator[None]:
    """Sends a ROLLBACK if the COMMIT in its block fails.

    PostgreSQL needs none then, so the drivers send none. But Pgpool-II refuses each further BEGIN until it has seen one.
    """
    try:
        yield
    except Exception as error:
        if deadline.is_committing() and sqlstate(error) and not is_lost(error):
            deadline.lift()
            deadline.expect_rollback()
            with suppress(Exception):  # the error of the COMMIT is the one to record
                await driver.send_rollback()
        raise


class Database(ABC):
    """The application's pool or engine."""

    @abstractmethod
    def pool_key(self) -> object:
        """Returns the same object for all consumers that share their connections."""

    @abstractmethod
    def pool_size(self) -> float:
        """Returns how many connections the caller's threads or tasks can have at once, which may be infinite."""

    @abstractmethod
    async def execute_within(self, within: object, sql: str, values: Arguments) -> None:
        """Runs a statement on the caller's connection or session, after checking its type."""

    @abstractmethod
    def begin(self, deadline: Deadline, isolation: Isolation | None) -> AbstractAsyncContextManager[Transaction]:
        """Begins a new transaction, which the end of the block commits, or rolls back after an error.

        An implementation must have the deadline watch the connection, commit within rollback_after_failed_commit(), and
        call confirm_end(). It must never return the connection to its pool inside the transaction. Within a test's
        transaction, it makes a savepoint instead.
        """


class Transactions:
    """Runs one consumer's transactions."""

    def __init__(self, settings: Settings, database: Database, style: Style) -> None:
        self.settings, self.database, self.style = settings, database, style

    def deadline(self) -> Deadline:
        return Deadline(self.settings.name, isinstance(self.style, Tasks), self.settings.lease)

    @asynccontextmanager
    async def run(
        self, deadline: Deadline, isolation: Isolation | None = None, is_local: bool = False
    ) -> AsyncIterator[Transaction]:
        """Runs the block in a transaction. `is_local` says that its COMMIT does not wait for a standby.

        It ends without an error only if the top-level transaction has committed, except within a test's transaction (W5).
        It raises the block's error even if the rollback fails too, or if the driver swallows that error, as psycopg does
        with its Rollback.
        """
        failure, commits = None, None if is_local else commits_of(self.database.pool_key())
        if commits:  # while another COMMIT hangs, a handler would run in vain
            await commits.wait_for_trial(self.style)
        try:
            async with self.database.begin(deadline, isolation) as transaction:
                try:
                    if notify := on_begin.get():
                        notify()
                    yield transaction
                    if not transaction.is_intact():  # psycopg and Django would skip the COMMIT in silence
                        raise ConnectionError(NOT_COMMITTED)
                    is_trial = commits and transaction.is_outermost and await commits.wait_for_trial(self.style, claims=True)
                except BaseException as error:
                    failure = error
                    deadline.expect_rollback()
                    add_reason(error)
                    if sqlstate(error) == READ_ONLY:  # a demoted primary: only a new connection finds its successor
                        await transaction.abort()
                    raise
                if transaction.is_outermost:
                    deadline.expect_commit(transaction.driver, commits, bool(is_trial))
        except Exception as error:
            if not deadline.has_connected and (sqlstate(error) or is_lost(error)):
                error.add_note(NO_CONNECTION)
            if failure is None:
                raise
        if failure is not None:
            raise failure
        if transaction.is_outermost and not transaction.has_ended:
            raise ConnectionError(NOT_COMMITTED)
        transaction.check_after_release()
        if commits:
            commits.misses = 0


async def query_in_time(
    transaction: Transaction, sql: str, values: Arguments, patience: Patience | None = None
) -> Sequence[Sequence[Any]]:
    """Runs one of our statements under a deadline: 10 seconds, or the longer time that `patience` allows."""
    transaction.deadline.expect_answer(patience, transaction.driver)
    try:
        rows = await transaction.query(sql, values)
    except Exception as error:
        if has_outdated_library(error):  # only a new session loads the upgraded library
            await transaction.abort()
        raise
    transaction.deadline.expect_answer()
    if patience:
        patience.misses = 0
    return rows
