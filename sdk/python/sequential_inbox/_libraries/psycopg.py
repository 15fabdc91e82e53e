"""What we need from psycopg 3, and its documentation does not offer."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from operator import attrgetter
from types import FunctionType, MethodType
from typing import Any

from psycopg import AsyncConnection, Connection
from psycopg.abc import PQGen

from .members import require

type AnyConnection = Connection[Any] | AsyncConnection[Any]

OF_A_CONNECTION = ["_begin_statement", "_exec_command", "_num_transactions", "_start_query", "lock", "wait"]
MEMBERS = {
    "connection:Connection": OF_A_CONNECTION,
    "connection:Connection.wait": ["_try_cancel"],
    "connection:Connection._try_cancel": ["cancel_safe"],
    "connection_async:AsyncConnection": OF_A_CONNECTION,
    "connection_async:AsyncConnection.wait": ["_try_cancel"],
    "connection_async:AsyncConnection._try_cancel": ["cancel_safe"],
    "cursor:Cursor": ["_conn"],
    "cursor_async:AsyncCursor": ["_conn"],
}


@cache
def check() -> None:
    require("psycopg", "3.3", MEMBERS)


@contextmanager
def beginning_with(db: AnyConnection, statement: str) -> Iterator[None]:
    own, db._begin_statement = db._begin_statement, statement.encode()
    try:
        yield
    finally:
        db._begin_statement = own


async def send_begin(db: AnyConnection) -> None:
    """Sends the BEGIN that psycopg would send before the next statement, if any."""
    await run(db, db._start_query())


async def send_rollback(db: AnyConnection) -> None:
    """psycopg's rollback() would send nothing outside a transaction, and its execute() would begin one."""
    await run(db, db._exec_command(b"ROLLBACK"))


async def run(db: AnyConnection, operation: PQGen[object]) -> None:
    if isinstance(db, Connection):
        with db.lock:
            db.wait(operation)
    else:
        async with db.lock:
            await db.wait(operation)


def is_in_transaction_block(db: AnyConnection) -> bool:
    """Returns whether a block of transaction() is open, in which psycopg refuses to commit."""
    return db._num_transactions > 0


def replace_cancel(db: AnyConnection, replacement: Callable[..., None]) -> Callable[[], None]:
    """Makes psycopg call `replacement` when a statement is interrupted, instead of cancelling it. The result undoes that."""
    setattr(db, "cancel_safe", replacement)  # noqa: B010
    return lambda: delattr(db, "cancel_safe")


class ConnectionProxy:
    """Stands for a connection. Its cursors, savepoints and pipelines refer to the proxy too, so none of them can bypass it."""

    _db: Any
    _before_use: Callable[[], None]
    _before_statement: Callable[[], None]

    def __init__(self, db: AnyConnection, before_use: Callable[[], None], before_statement: Callable[[], None]) -> None:
        """The two functions can raise, to refuse any public member or only a statement."""
        vars(self).update(_db=db, _before_use=before_use, _before_statement=before_statement)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # a running statement needs psycopg's private members to finish
            return getattr(self._db, name)
        self._before_use()
        value = getattr(self._db, name)
        if isinstance(value, MethodType) and isinstance(function := getattr(self._db.__class__, name, None), FunctionType):
            return MethodType(function, self)
        return value

    def __setattr__(self, name: str, value: object) -> None:
        if not name.startswith("_"):
            self._before_use()
        setattr(self._db, name, value)

    # For isinstance(), with which psycopg's own functions tell its two kinds of connections apart.
    __class__ = property(attrgetter("_db.__class__"))

    @property
    def connection(self) -> ConnectionProxy:
        return self

    def cursor(self, *arguments: object, **options: object) -> Any:
        self._before_use()
        cursor = self._db.cursor(*arguments, **options)  # a tracer's proxy returns a cursor that it traces
        cursor._conn = self
        return cursor

    def wait(self, *arguments: object, **options: object) -> Any:
        """psycopg sends each statement through this method, and holds the connection's lock by then."""
        self._before_use()
        self._before_statement()
        return self._db.wait(*arguments, **options)
