"""Runs the inbox's functions in transactions with deadlines."""

import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

from ._deadline import Deadline
from ._errors import READ_ONLY, is_outage, sqlstate
from ._policy import Handler, Isolation, Policy
from ._transaction import Transaction

Arguments = Mapping[str, object]

MAX_REPEATS = 20
REPEAT_SECONDS = 30


class Calls(Policy[Handler], ABC):
    """`seconds` is the deadline of a statement. By default, it must be answered promptly."""

    @abstractmethod
    def _begin(self, deadline: Deadline, isolation: Isolation | None) -> AbstractAsyncContextManager[Transaction]:
        """Begins a new transaction, which the end of the block commits, or rolls back after an error.

        It has the deadline watch the connection, and does not put off the BEGIN until the first statement.
        """

    @abstractmethod
    async def _execute_within(self, within: object, sql: str, values: Arguments) -> None:
        """Runs a statement on the caller's connection or session, after checking its type."""

    @asynccontextmanager
    async def _transaction(
        self, deadline: Deadline | None = None, isolation: Isolation | None = None
    ) -> AsyncIterator[Transaction]:
        """Raises the block's error, even if the rollback fails too, or swallows it as psycopg does with its Rollback."""
        failure = None
        try:
            async with self._begin(deadline or Deadline(self.name), isolation) as transaction:
                try:
                    yield transaction
                except BaseException as error:
                    failure = error
                    transaction.deadline.expect_answer()
                    if sqlstate(error) == READ_ONLY:  # a demoted primary: only a new connection finds its successor
                        await transaction.abort()
                    raise
        except Exception:
            if failure is None:
                raise
        if failure is not None:
            raise failure

    async def _commit(self, function: str, arguments: Arguments, seconds: float) -> Any:
        async with self._transaction() as transaction:
            return await self._call(transaction, function, arguments, seconds)

    async def _insist(self, function: str, arguments: Arguments, seconds: float | None = None, lock_timeout: str = "") -> Any:
        """Commits an idempotent call, on another connection if that from the pool is dead, silent or demoted (W29)."""
        repeats, end = 0, time.monotonic() + REPEAT_SECONDS
        while True:
            deadline = Deadline(self.name)
            try:
                async with self._transaction(deadline) as transaction:
                    return await self._call(transaction, function, arguments, seconds, lock_timeout)
            except Exception as error:
                repeats += 1
                if not (deadline.has_connected and is_outage(error)) or repeats > MAX_REPEATS or time.monotonic() > end:
                    raise

    async def _call(
        self, transaction: Transaction, function: str, arguments: Arguments, seconds: float | None, lock_timeout: str = ""
    ) -> Any:
        """The lock_timeout lasts until the end of the transaction. FROM sets it before the select list is evaluated."""
        arguments = {"consumer": self.name, **arguments}
        source = f" FROM set_config('lock_timeout', '{lock_timeout}', true)" if lock_timeout else ""
        rows = await self._query(transaction, f"SELECT {self._function(function, arguments)}{source}", arguments, seconds)
        return rows[0][0]

    async def _query(
        self, transaction: Transaction, sql: str, values: Arguments, seconds: float | None = None
    ) -> Sequence[Sequence[Any]]:
        transaction.deadline.expect_answer(seconds)
        rows = await transaction.query(sql, values)
        transaction.deadline.expect_answer()  # COMMIT may be next
        return rows

    def _function(self, function: str, arguments: Arguments) -> str:
        schema = self.schema.replace('"', '""').replace("%", "%%")
        placeholders = ", ".join(f'"{name}" => {placeholder(name, it)}' for name, it in arguments.items())
        return f'"{schema}".{function}({placeholders})'


def placeholder(name: str, value: object) -> str:
    """psycopg2 sends a list of strings as text[]."""
    return f"CAST(%({name})s AS jsonb[])" if name == "headers" and isinstance(value, list) else f"%({name})s"
