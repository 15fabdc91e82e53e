"""Runs the inbox's functions in transactions with deadlines."""

import math
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, ClassVar

from ._deadline import Deadline
from ._errors import READ_ONLY, add_reason, is_lost, sqlstate
from ._policy import Handler, Isolation, Policy
from ._styles import Style, Tasks
from ._transaction import Transaction

Arguments = Mapping[str, object]

MAX_REPEATS = 20
MAX_READ_ONLY_REPEATS = 2  # new connections may be read-only too
REPEAT_SECONDS = 30
LOCAL_COMMIT = "set_config('synchronous_commit', 'local', true)"  # no standby needs a lease


class Calls(Policy[Handler], ABC):
    """`seconds` is the deadline of a statement. By default, it must be answered promptly."""

    _style: ClassVar[Style]
    _awaits_standby = False  # a COMMIT has missed its deadline, and each further one could leave a waiting session (W40)

    @abstractmethod
    def _begin(self, deadline: Deadline, isolation: Isolation | None) -> AbstractAsyncContextManager[Transaction]:
        """Begins a new transaction, which the end of the block commits, or rolls back after an error.

        It has the deadline watch the connection, and does not put off the BEGIN until the first statement.
        """

    @abstractmethod
    async def _execute_within(self, within: object, sql: str, values: Arguments) -> None:
        """Runs a statement on the caller's connection or session, after checking its type."""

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
        except Exception:
            if is_commit_shared and deadline.has_passed:
                self._awaits_standby = True
            if failure is None:
                raise
        if failure is not None:
            raise failure
        if is_commit_shared:
            self._awaits_standby = False

    async def _commit(self, function: str, arguments: Arguments, seconds: float) -> Any:
        async with self._transaction(self._deadline()) as transaction:
            return (await self._call(transaction, function, arguments, seconds))[0]

    async def _insist(self, function: str, arguments: Arguments, seconds: float | None = None, settings: str = "") -> Any:
        """Commits an idempotent call, on another connection if that from the pool is dead, silent or demoted (W29)."""
        repeats, refusals, end = 0, 0, time.monotonic() + REPEAT_SECONDS
        while True:
            try:
                async with self._transaction(deadline := self._deadline(), is_local=LOCAL_COMMIT in settings) as transaction:
                    return (await self._call(transaction, function, arguments, seconds, settings))[0]
            except Exception as error:
                repeats, refusals = repeats + 1, refusals + (is_refused := sqlstate(error) == READ_ONLY)
                has_hope = refusals <= MAX_READ_ONLY_REPEATS if is_refused else deadline.has_connected and is_lost(error)
                if not has_hope or repeats > MAX_REPEATS or time.monotonic() > end:
                    raise

    async def _call(
        self, transaction: Transaction, function: str, arguments: Arguments, seconds: float | None, settings: str = ""
    ) -> Sequence[Any]:
        """Returns the result, followed by the values of `settings`, a select list that is evaluated before the call."""
        arguments = {"consumer": self.name, **arguments}
        source = f", * FROM (SELECT {settings}) AS settings" if settings else ""
        return (await self._query(transaction, f"SELECT {self._function(function, arguments)}{source}", arguments, seconds))[0]

    async def _query(
        self, transaction: Transaction, sql: str, values: Arguments, seconds: float | None = None
    ) -> Sequence[Sequence[Any]]:
        transaction.deadline.expect_answer(seconds)
        return await transaction.query(sql, values)

    def _function(self, function: str, arguments: Arguments) -> str:
        schema = self.schema.replace('"', '""').replace("%", "%%")
        placeholders = ", ".join(f'"{name}" => {placeholder(name, it)}' for name, it in arguments.items())
        return f'"{schema}".{function}({placeholders})'


def placeholder(name: str, value: object) -> str:
    """psycopg2 sends a list of strings as text[]."""
    return f"CAST(%({name})s AS jsonb[])" if name == "headers" and isinstance(value, list) else f"%({name})s"
