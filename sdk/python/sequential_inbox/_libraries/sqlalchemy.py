"""What we need from SQLAlchemy, and its documentation does not offer."""

from collections.abc import Awaitable, Callable
from copy import copy
from functools import cache, partial
from types import SimpleNamespace
from typing import Any

from sqlalchemy import Connection, QueuePool
from sqlalchemy.orm import Session, SessionTransaction

from .members import require

MEMBERS = {
    "engine:Connection": ["_commit_impl", "_nested_transaction", "_rollback_impl", "_transaction"],
    "orm:Session": ["dispatch"],
    "orm:SessionTransaction": ["_prepare_impl"],
    "pool:QueuePool": ["_max_overflow"],
    "pool.base:_ConnectionFairy": ["_connection_record"],
    "pool.base:_ConnectionRecord": ["finalize_callback"],
}
FOR_ASYNCPG = {"dialects.postgresql.asyncpg:AsyncAdapt_asyncpg_connection": ["_start_transaction", "_transaction"]}


@cache
def check(driver: str) -> None:
    require("SQLAlchemy", "2.1", MEMBERS | (FOR_ASYNCPG if driver == "asyncpg" else {}))


def max_overflow(pool: QueuePool) -> int:
    return pool._max_overflow


def at_checkin(pooled: Any, callback: Callable[[Any], object]) -> None:
    """Calls it once with the DBAPI connection, after the pool's reset, and before another thread can get the connection."""
    pooled._connection_record.finalize_callback.append(callback)


def send_commit(connection: Connection) -> None:
    """Does what SQLAlchemy would do without replace_commit()."""
    Connection._commit_impl(connection)


def replace_commit(connection: Connection, commit: Callable[[], None]) -> None:
    vars(connection)["_commit_impl"] = commit


def disarm(connection: Connection) -> None:
    """Makes the Connection send no COMMIT and no ROLLBACK."""
    vars(connection).update(_commit_impl=lambda: None, _rollback_impl=lambda: None)


def copy_without_transaction(connection: Connection) -> Connection:
    """Returns another Connection for the same driver connection, which believes that no transaction has begun."""
    connection = copy(connection)
    connection._transaction = connection._nested_transaction = None
    return connection


def prepare_commit(root: SessionTransaction) -> None:
    """Does the first half of commit(): it runs the before_commit hooks and flushes, and commit() repeats neither.

    The public prepare() is only for two-phase commits.
    """
    root._prepare_impl()


def wrap_after_commit_hooks(session: Session, run: Callable[[Callable[[], object]], None]) -> None:
    """At the next commit, each hook is passed to `run`, which calls it."""

    def run_each(session: Session) -> None:
        dispatch.after_commit = hooks
        for hook in list(hooks):
            run(partial(hook, session))

    dispatch: Any = session.dispatch
    if hooks := dispatch.after_commit:
        dispatch.after_commit = run_each


async def begin_asyncpg(adapter: Any) -> None:
    """`adapter` is SQLAlchemy's wrapper of asyncpg's connection, which would begin only with the next statement."""
    await adapter._start_transaction()


def asyncpg_transaction(adapter: Any) -> Any:
    return adapter._transaction


def replace_asyncpg_commit(adapter: Any, commit: Callable[[], Awaitable[None]]) -> None:
    """It lasts for the current transaction."""
    adapter._transaction = SimpleNamespace(commit=commit, rollback=adapter._transaction.rollback)
