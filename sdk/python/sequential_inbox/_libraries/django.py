"""What we need from Django, and its documentation does not offer."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from importlib import import_module
from typing import Any, cast

from django.db import transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from .members import require

MEMBERS = {
    "db.transaction:Atomic": ["_from_testcase"],
    "db.backends.postgresql.base:DatabaseWrapper": [
        "atomic_blocks", "execute_wrappers", "run_on_commit",
        # Django's own modules share these, and the consumer uses them directly.
        "Database", "autocommit", "close_if_unusable_or_obsolete", "connection", "dec_thread_sharing", "ensure_connection",
        "errors_occurred", "in_atomic_block", "inc_thread_sharing", "needs_rollback", "pool", "settings_dict",
    ],
}


@cache
def check() -> None:
    require("Django", "6.1", MEMBERS)


def driver_name() -> str:
    """Needs no settings, because Django chooses between psycopg and psycopg2 by what it can import."""
    return str(import_module("django.db.backends.postgresql.base").DatabaseWrapper.Database.__name__)


def is_in_test_case(db: Any) -> bool:
    return any(it._from_testcase for it in db.atomic_blocks)


def atomic_of_test_case() -> AbstractContextManager[object]:
    """Returns a block that looks like a TestCase's own. Only in such a block can atomic(durable=True) be nested."""
    block: Any = transaction.atomic()
    block._from_testcase = True
    return cast(AbstractContextManager[object], block)


@contextmanager
def outermost_wrapper(db: BaseDatabaseWrapper, wrapper: Callable[..., object]) -> Iterator[None]:
    """The end of Django's execute_wrapper() would remove the last wrapper, whoever has added it."""
    db.execute_wrappers.insert(0, wrapper)
    try:
        yield
    finally:
        db.execute_wrappers.remove(wrapper)


def count_callbacks(db: BaseDatabaseWrapper) -> int:
    return len(db.run_on_commit)


def take_callbacks(db: Any, start: int) -> list[tuple[Callable[[], object], bool]]:
    """Removes the callbacks of on_commit() from this index on, and returns each with its `robust`."""
    taken = [(callback, is_robust) for _, callback, is_robust in db.run_on_commit[start:]]
    del db.run_on_commit[start:]
    return taken
