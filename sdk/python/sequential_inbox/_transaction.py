"""What the rules need from a driver or an ORM, and how they run a transaction with it."""

import math
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, ClassVar

from ._deadline import Deadline
from ._drivers.base import Driver
from ._errors import READ_ONLY, REFUSED_LOGIN, add_reason, sqlstate
from ._message import Message
from ._policy import Handler, Isolation, Policy
from ._styles import Style, Tasks

Arguments = Mapping[str, object]

REVOKED = "the handler has ended, so its connection can no longer be used"
ENDED = "the inbox's transaction or its session has ended: a handler must not commit or roll back, but it can use savepoints"


class Transaction(ABC):
    deadline: Deadline
    driver: Driver

    @abstractmethod
    async def query(self, sql: str, values: Arguments) -> Sequence[Sequence[Any]]:
        """Runs a statement with placeholders of the form %(name)s, and returns its rows."""

    def send_with_commit(self, sql: str) -> bool:
        """Puts off a last statement without parameters, which saves a round trip. An ORM keeps its own COMMIT."""
        return False

    @abstractmethod
    def lend(self, message: Message, in_batch: bool) -> AbstractAsyncContextManager[tuple[object, ...]]:
        """Returns the handler's arguments before the message. With a timeout, the block runs in another thread or task.

        The end of the block writes what an ORM has held back (W2), and revokes the arguments (W4). Within it, no
        statement runs after the end of the transaction. If a callback fails after the commit, that is only logged.
        """

    def is_intact(self) -> bool:
        """Returns false if the driver knows, without asking the server, that a handler has ended or aborted it."""
        return self.driver.is_intact()

    @abstractmethod
    async def abort(self) -> None:
        """Cancels the running statement and closes the connection, even while the handler is using it."""


class Transactions(Policy[Handler], ABC):
    _style: ClassVar[Style]
    _awaits_standby = False  # a COMMIT has missed its deadline, and each further one could leave a waiting session (W40)

    @abstractmethod
    def _begin(self, deadline: Deadline, isolation: Isolation | None) -> AbstractAsyncContextManager[Transaction]:
        """Begins a new transaction, which the end of the block commits, or rolls back after an error.

        It has the deadline watch the connection.
        """

    def _deadline(self) -> Deadline:
        return Deadline(self.name, isinstance(self._style, Tasks))

    @asynccontextmanager
    async def _transaction(
        self, deadline: Deadline, isolation: Isolation | None = None, is_local: bool = False
    ) -> AsyncIterator[Transaction]:
        """Raises the block's error, even if the rollback fails too, or swallows it as psycopg does with its Rollback."""
        failure, is_commit_shared = None, False
        try:
            async with self._begin(deadline, isolation) as transaction:
                try:
                    yield transaction
                except BaseException as error:
                    failure, deadline.is_rolling_back = error, True
                    deadline.expect_answer()
                    add_reason(error)
                    if sqlstate(error) == READ_ONLY:  # a demoted primary: only a new connection finds its successor
                        await transaction.abort()
                    raise
                is_commit_shared = not is_local
                is_patient = is_commit_shared and self._awaits_standby
                deadline.expect_commit(transaction.driver, math.inf if is_patient else deadline.commit_seconds)
        except Exception as error:
            if not deadline.has_connected and sqlstate(error):
                error.add_note(REFUSED_LOGIN)
            if is_commit_shared and deadline.has_passed:
                self._awaits_standby = True
            if failure is None:
                raise
        if failure is not None:
            raise failure
        if is_commit_shared:
            self._awaits_standby = False

    async def _query(
        self, transaction: Transaction, sql: str, values: Arguments, seconds: float | None = None
    ) -> Sequence[Sequence[Any]]:
        """`seconds` is its deadline. By default, it must be answered promptly."""
        transaction.deadline.expect_answer(seconds, transaction.driver)
        return await transaction.query(sql, values)
