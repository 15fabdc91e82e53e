"""The consumer for Django. The handler gets only the message, and uses the ORM on the default database."""

import logging
import math
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager, contextmanager, nullcontext, suppress
from contextvars import Context
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

from django.core.cache import caches
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.connection import ConnectionProxy

from ._consumer import Blocking
from ._inbox.deadline import Deadline
from ._inbox.drivers import check_driver, driver_class
from ._inbox.drivers.base import LOGIN_SECONDS, Driver, lacks_login_limit
from ._inbox.errors import log_callback
from ._inbox.isolation import Isolation
from ._inbox.message import Message
from ._inbox.transaction import ENDED, Database, Transaction, rollback_after_failed_commit
from ._inbox.values import wrong_type
from ._libraries import django as private
from ._processing.policy import Policy
from ._styles.style import Event
from ._styles.threads import Threads
lazy from ._inbox.drivers.psycopg import binding_in_server

__all__ = ["Consumer"]

_log = logging.getLogger("sequential_inbox")


class _DjangoThreads(Threads):
    def enter_task(self) -> None:
        """Gives the task the cache clients of its thread.

        Django keeps them in a context variable. With the task's copy of it, all threads would share the caller's socket,
        or each task would connect anew. Assigning to `caches` is no cure, because asgiref 3.8 changes the shared value.
        """
        own = vars(self._callers).setdefault("caches", Context())
        for alias in caches:
            with suppress(Exception):  # a misconfigured cache fails only the handlers that use it
                own.run(caches.__getitem__, alias)
        for variable, value in own.items():
            variable.set(value)

    def close_connections(self) -> None:
        connections.close_all()


@dataclass
class Consumer(Blocking[Callable[[Message], object]]):
    """Consumer(name, handle, …) takes a sequential_inbox.Message, and has the methods of sequential_inbox.Consumer."""

    _style = _DjangoThreads()

    def __post_init__(self) -> None:
        super().__post_init__()
        check_driver(private.driver_name())
        private.check()

    def put(self, message: Message, *, within: object = None) -> None:
        """Stores the message for work(). With django.db.connection as `within`, it joins your atomic block.

        Otherwise it commits at once, on a second connection if you are in an atomic block.
        """
        with _outside_atomic(self.test_pool) if within is None else nullcontext():
            super().put(message, within=within)

    def work(self, concurrency: int = 4, stop: Event | None = None) -> None:
        if _in_test_case():
            raise RuntimeError(
                "workers cannot see the transaction of a TestCase: pass each message of poll() to process(), "
                "or use a TransactionTestCase"
            )
        super().work(concurrency, stop)

    def _inbox_database(self, policy: Policy[Any]) -> Database:
        return _DefaultDatabase(policy)


@dataclass
class _DefaultDatabase(Database):
    policy: Policy[Any]

    async def execute_within(self, within: Any, sql: str, values: Mapping[str, Any]) -> None:
        if not isinstance(within, BaseDatabaseWrapper | ConnectionProxy):
            raise wrong_type("within", "django.db.connection", within)
        if within.alias != DEFAULT_DB_ALIAS:
            raise ValueError(f"within must be the default database, which the workers poll, not {within.alias!r}")
        within.cursor().close()  # connects, or replaces a connection that fails its health check
        with _cursor(within) as cursor:
            cursor.execute(sql, values)

    def pool_key(self) -> object:
        return connections

    def pool_size(self) -> float:
        db = connections[DEFAULT_DB_ALIAS]
        if db.in_atomic_block:  # as in a TestCase, whose data no other connection can see
            return 1
        return pool.max_size if (pool := getattr(db, "pool", None)) else math.inf

    @asynccontextmanager
    async def begin(self, deadline: Deadline, isolation: Isolation | None) -> AsyncIterator[Transaction]:
        db, own = connections[DEFAULT_DB_ALIAS], None
        try:
            _connect(db)
            if (is_outermost := not db.in_atomic_block) and not db.get_autocommit():
                raise RuntimeError("the consumer needs Django's autocommit mode, or atomic() would commit nothing")
            with _as_a_request(), deadline.watch(lambda cancels: _driver(db).cut(cancels)), ExitStack() as atomic:
                # Without durable, an outer transaction would turn this into a savepoint that commits nothing.
                atomic.enter_context(transaction.atomic(durable=not self.policy.test_pool))
                own = _DjangoTransaction(db, atomic, deadline, is_outermost)
                if is_outermost:  # otherwise, this is a savepoint in the transaction of a test
                    db.on_commit(own.confirm_end)
                    db.on_commit(deadline.lift)  # the handler's callbacks may take long
                    await own.driver.begin(isolation)
                elif isolation and isolation == self.policy.isolation:
                    name = self.policy.name
                    _warn_once(f"{name}: in a TestCase, the handler has the test's isolation level, and not {isolation}")
                yield own
                async with rollback_after_failed_commit(own.driver, deadline):
                    atomic.close()
        finally:
            if own and own.is_left_open():
                await own.abort()
            # Django replaces a dead connection, and returns one to its pool, only at the end of a request.
            if not db.in_atomic_block and db.connection and (db.connection.closed or getattr(db, "pool", None)):
                db.close()


class _DjangoTransaction(Transaction):
    def __init__(self, db: BaseDatabaseWrapper, atomic: ExitStack, deadline: Deadline, is_outermost: bool) -> None:
        self.atomic, self.deadline, self.is_outermost = atomic, deadline, is_outermost
        self.db, self.driver = db, _driver(db)
        self.thread = threading.current_thread()
        self.others = _persistent_connections()
        self.was_shared = self.is_aborted = False

    async def query(self, sql: str, values: Mapping[str, Any]) -> Sequence[Sequence[Any]]:
        with _cursor(self.db) as cursor:  # raises after set_rollback(True), which atomic() would obey in silence
            cursor.execute(sql, values)
            return list(cursor)

    @asynccontextmanager
    async def lend(self, message: Message | None, in_batch: bool) -> AsyncIterator[tuple[()]]:
        earlier = private.count_callbacks(self.db)
        with (
            private.outermost_wrapper(self.db, self.guard),
            nullcontext() if threading.current_thread() is self.thread else self.share_connections(),
            _as_a_request(),
        ):
            yield ()
        # In a TestCase, captureOnCommitCallbacks() must get the handler's own callbacks.
        if self.is_outermost and (callbacks := private.take_callbacks(self.db, earlier)):
            self.db.on_commit(partial(self.run_callbacks, message, callbacks))

    def guard(self, execute: Callable[..., object], *arguments: object) -> object:
        if not self.driver.in_transaction():
            raise transaction.TransactionManagementError(ENDED)
        return execute(*arguments)

    def run_callbacks(self, message: Message | None, callbacks: Sequence[tuple[Callable[[], object], bool]]) -> None:
        """Runs one handler's callbacks. Django would raise their error, and drop the other callbacks of a batch."""
        for callback, is_robust in callbacks:
            try:
                self.db.on_commit(callback, is_robust)  # after the commit, this runs it at once
            except Exception as error:
                log_callback(self.deadline.consumer, message, error)
                if message:  # with a bulk handler, the later callbacks may belong to other messages, and still run
                    return

    @contextmanager
    def share_connections(self) -> Iterator[None]:
        """Lends the caller's connections to the thread in which a handler with a timeout runs.

        On its own connection, that thread would write outside the transaction. It also outlives the call, so it must keep
        no connection to the other databases either.
        """
        self.was_shared = True  # before the check, so that abort() either sees this or is seen
        shared = [self.db] if self.is_aborted else [self.db, *self.others]
        for db in shared:
            db.inc_thread_sharing()
            connections[db.alias] = db
        try:
            yield
        finally:
            for db in shared:
                if db is self.db or not self.is_aborted:  # abort() has left the others to this thread
                    del connections[db.alias]
                    db.dec_thread_sharing()
            if len(connections.settings) > 1:  # each lookup is slow
                connections.close_all()

    def is_intact(self) -> bool:
        return not self.db.needs_rollback and self.driver.is_intact()

    def is_left_open(self) -> bool:
        """Returns whether the transaction is still open after our atomic block has ended.

        If a handler has entered an atomic block and never left it, the end of ours has only ended that block's savepoint.
        """
        if self.has_ended or self.is_aborted or not self.is_outermost:
            return False
        return self.db.in_atomic_block or (self.db.connection is not None and self.driver.in_transaction())

    async def abort(self) -> None:
        # The old connection stays in its atomic block for ever, where Django does not reconnect. This thread gets another.
        self.atomic.pop_all()
        if threading.current_thread() is self.thread:
            del connections[DEFAULT_DB_ALIAS]
        else:  # this thread has taken over from that of the handler, which keeps its connections
            self.db.inc_thread_sharing()
        self.is_aborted = True
        if self.was_shared:  # the abandoned handler may go on using them
            for db in self.others:
                del connections[db.alias]
        if self.db.connection:
            await self.driver.disconnect()
        self.db.close()


def _connect(db: Any) -> None:
    own = db.settings_dict
    if db.connection is None and lacks_login_limit(db.Database.__name__, own["OPTIONS"]):
        db.settings_dict = own | {"OPTIONS": own["OPTIONS"] | {"connect_timeout": LOGIN_SECONDS}}
    try:
        db.ensure_connection()
    finally:
        db.settings_dict = own


def _cursor(db: Any) -> Any:
    """Returns one of Django's cursors, but keeps the parameters out of the statement's text, which the server may log.

    psycopg2 cannot do that.
    """
    with binding_in_server(db.connection) if db.connection and db.Database.__name__ == "psycopg" else nullcontext():
        return db.cursor()


def _driver(db: Any) -> Driver:
    return driver_class(db.Database.__name__)(db.connection)


def _persistent_connections() -> list[BaseDatabaseWrapper]:
    """Returns the other aliases' connections that stay open between messages, except those in the caller's transaction."""
    aliases = [alias for alias, it in connections.settings.items() if alias != DEFAULT_DB_ALIAS and it["CONN_MAX_AGE"] != 0]
    return [db for alias in aliases if (db := connections[alias]).autocommit or not db.connection]


@cache
def _warn_once(text: str) -> None:
    _log.warning("%s", text)


def _in_test_case() -> bool:
    return private.is_in_test_case(connections[DEFAULT_DB_ALIAS])


@contextmanager
def _as_a_request() -> Iterator[None]:
    """Closes the broken and the expired connections of the other aliases, as Django does around each request.

    Unlike Django, it spares a connection that the caller of process() has opened, because the caller may be reading its
    messages from that connection.
    """

    def others() -> list[BaseDatabaseWrapper]:
        opened = connections.all(initialized_only=True) if len(connections.settings) > 1 else []  # each lookup is slow
        return [it for it in opened if it.alias != DEFAULT_DB_ALIAS and it.connection]

    def clean_up() -> None:
        for db in others():
            if not db.in_atomic_block and (db not in callers or db.errors_occurred):
                db.close_if_unusable_or_obsolete()

    callers = [it for it in others() if it.settings_dict["CONN_MAX_AGE"] == 0 or not it.autocommit]
    clean_up()
    try:
        yield
    finally:
        clean_up()


def _outside_atomic(is_test_pool: bool) -> AbstractContextManager[object]:
    """Returns a block in which put() can commit by itself, even if the caller is in an atomic block."""
    if is_test_pool:
        return nullcontext()
    if _in_test_case():  # a second connection would really commit, and would wait for the test's locks
        return private.atomic_of_test_case()
    return _second_connection() if connections[DEFAULT_DB_ALIAS].in_atomic_block else nullcontext()


@contextmanager
def _second_connection() -> Iterator[None]:
    """Connects outside Django's pool: if each of the pool's connections waited for a second one, none would get it."""
    outer, inner = connections[DEFAULT_DB_ALIAS], connections.create_connection(DEFAULT_DB_ALIAS)
    inner.settings_dict = {**inner.settings_dict, "OPTIONS": dict(inner.settings_dict["OPTIONS"])}
    inner.settings_dict["OPTIONS"].pop("pool", None)
    connections[DEFAULT_DB_ALIAS] = inner
    try:
        yield
    finally:
        inner, connections[DEFAULT_DB_ALIAS] = connections[DEFAULT_DB_ALIAS], outer
        inner.close()
