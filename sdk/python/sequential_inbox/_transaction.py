"""What the rules need from a driver or an ORM, and how they run a transaction with it."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any, ClassVar

from ._deadline import Deadline
from ._drivers.base import Driver
from ._errors import NO_CONNECTION, READ_ONLY, ForeignTransaction, add_reason, has_outdated_library, is_lost, sqlstate
from ._message import Message
from ._patience import Patience, commits_of
from ._permits import Semaphore, semaphore_of
from ._policy import Handler, Isolation, Policy
from ._styles import Style, Tasks

Arguments = Mapping[str, object]

REVOKED = "the handler has ended, so its connection can no longer be used"
ENDED = "the inbox's transaction or its session has ended: a handler must not commit or roll back, but it can use savepoints"
FOREIGN = (
    "the pool's connection was inside a transaction that the inbox must not commit, and is now closed: "
    "if that is a test's, give the consumer test_pool=True"
)
NOT_COMMITTED = "the transaction was not committed: a handler or hook may have left a savepoint open, or closed the connection"
HAS_WRITTEN = "SELECT pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL"


class Transaction(ABC):
    deadline: Deadline
    driver: Driver
    is_outermost = True  # false for a savepoint in the transaction of a test
    has_ended = False  # only confirm_end() sets it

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
        """A hook of the pool that runs a statement begins one at each checkout. One that has written is somebody else's."""
        if not self.driver.can_commit() or (await self.query(HAS_WRITTEN, {}))[0][0]:
            raise ForeignTransaction(FOREIGN)

    def confirm_end(self) -> None:
        """Follows the commit, which may only have released a savepoint. Call it before others can use the connection."""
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
    """PostgreSQL needs no ROLLBACK then, so the drivers send none. Pgpool-II refuses each BEGIN until it has seen one."""
    try:
        yield
    except Exception as error:
        if deadline.is_committing() and sqlstate(error) and not is_lost(error):
            deadline.lift()
            deadline.expect_rollback()
            with suppress(Exception):  # the error of the COMMIT is the one to record
                await driver.send_rollback()
        raise


class Transactions(Policy[Handler], ABC):
    _style: ClassVar[Style]

    @abstractmethod
    def _pool_key(self) -> object:
        """Returns the same object for all consumers that share their connections."""

    @abstractmethod
    def _pool_size(self) -> float:
        """Returns how many connections the caller's threads or tasks can have at once, which may be infinite."""

    @abstractmethod
    def _begin(self, deadline: Deadline, isolation: Isolation | None) -> AbstractAsyncContextManager[Transaction]:
        """Begins a new transaction, which the end of the block commits, or rolls back after an error.

        It has the deadline watch the connection, commits within rollback_after_failed_commit(), and calls confirm_end().
        It never leaves the connection to its next user inside the transaction. In that of a test, it makes a savepoint.
        """

    def _semaphore(self) -> Semaphore:
        """Asks for the pool each time, because an application can resize or replace it."""
        semaphore = semaphore_of(self._pool_key())
        if self.concurrency > 1:
            semaphore.fit(self._pool_size())
        return semaphore

    def _deadline(self) -> Deadline:
        return Deadline(self.name, isinstance(self._style, Tasks), self.lease)

    @asynccontextmanager
    async def _transaction(
        self, deadline: Deadline, isolation: Isolation | None = None, is_local: bool = False
    ) -> AsyncIterator[Transaction]:
        """Ends without an error only if the top-level transaction has committed, except in that of a test (W5).

        It raises the block's error, even if the rollback fails too, or swallows it as psycopg does with its Rollback.
        """
        failure, commits = None, None if is_local else commits_of(self._pool_key())
        if commits:  # or a handler would run in vain
            await commits.wait_for_trial(self._style)
        try:
            async with self._begin(deadline, isolation) as transaction:
                try:
                    yield transaction
                    if not transaction.is_intact():  # psycopg and Django would skip the COMMIT in silence
                        raise ConnectionError(NOT_COMMITTED)
                    is_trial = commits and transaction.is_outermost and await commits.wait_for_trial(self._style, claims=True)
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

    async def _query(
        self, transaction: Transaction, sql: str, values: Arguments, patience: Patience | None = None
    ) -> Sequence[Sequence[Any]]:
        """Without patience, it must be answered promptly."""
        transaction.deadline.expect_answer(patience, transaction.driver)
        try:
            rows = await transaction.query(sql, values)
        except Exception as error:
            if has_outdated_library(error):  # only a new session loads the new one
                await transaction.abort()
            raise
        transaction.deadline.expect_answer()
        if patience:
            patience.misses = 0
        return rows
