"""The consumer for Django. The handler gets only the message, and uses the ORM on the default database."""

import logging
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from . import _message
from ._connections import begin_now, cut, disconnect, is_in_transaction
from ._consumers import Blocking
from ._deadline import Deadline
from ._running import Running
from ._transaction import Transaction

__all__ = ["Consumer", "Message", "drain", "process"]

_log = logging.getLogger("sequential_inbox")


@dataclass
class Consumer(Blocking[Callable[[_message.Message], object]]):
    """Consumer(name, handle, …) takes a sequential_inbox.Message, and has the methods of sequential_inbox.Consumer."""

    def put(self, message: _message.Message) -> None:
        """Stores the message for work(). It commits at once, on a second connection if you are in an atomic block."""
        with _outside_atomic():
            super().put(message)

    @asynccontextmanager
    async def _begin(self, deadline: Deadline) -> AsyncIterator[Transaction]:
        db = connections[DEFAULT_DB_ALIAS]
        try:
            db.ensure_connection()
            if (is_outermost := not db.in_atomic_block) and not db.get_autocommit():
                raise RuntimeError("the consumer needs Django's autocommit mode, or atomic() would commit nothing")
            with _as_a_request(), deadline.watch(lambda: cut(db.connection)), ExitStack() as atomic:
                # Without durable, an outer transaction would turn this into a savepoint that commits nothing.
                atomic.enter_context(transaction.atomic(durable=True))
                if is_outermost:  # in a TestCase, captureOnCommitCallbacks() would show it
                    transaction.on_commit(deadline.lift)  # the handler's callbacks may take long
                await begin_now(db.connection)
                yield _DjangoTransaction(atomic, deadline)
        finally:
            # Django replaces a dead connection, and returns one to its pool, only at the end of a request.
            if not db.in_atomic_block and db.connection and (db.connection.closed or getattr(db, "pool", None)):
                db.close()


class _DjangoTransaction:
    def __init__(self, atomic: ExitStack, deadline: Deadline) -> None:
        self.atomic, self.deadline = atomic, deadline
        self.db = connections[DEFAULT_DB_ALIAS]
        self.thread = threading.current_thread()

    async def query(self, sql: str, values: Mapping[str, Any]) -> Sequence[Sequence[Any]]:
        with self.db.cursor() as cursor:  # raises after set_rollback(True), which atomic() would obey in silence
            cursor.execute(sql, values)
            return list(cursor)

    @asynccontextmanager
    async def lend(self, in_batch: bool) -> AsyncIterator[tuple[()]]:
        earlier = len(self.db.run_on_commit)
        with _as_a_request() if threading.current_thread() is self.thread else self.share_connection():
            yield ()
        if in_batch and (callbacks := self.db.run_on_commit[earlier:]):
            del self.db.run_on_commit[earlier:]
            self.db.on_commit(partial(_run_callbacks, callbacks))

    @contextmanager
    def share_connection(self) -> Iterator[None]:
        """Each thread has its own connection, which would write outside the transaction."""
        self.db.inc_thread_sharing()
        connections[DEFAULT_DB_ALIAS] = self.db
        try:
            yield
        finally:
            del connections[DEFAULT_DB_ALIAS]
            self.db.dec_thread_sharing()
            connections.close_all()

    def is_intact(self) -> bool:
        return not self.db.needs_rollback and is_in_transaction(self.db.connection)

    async def abort(self) -> None:
        # The old connection stays in its atomic block for ever, where Django does not reconnect. This thread gets another.
        self.atomic.pop_all()
        del connections[DEFAULT_DB_ALIAS]
        if self.db.connection:
            await disconnect(self.db.connection)
        self.db.close()


def _run_callbacks(callbacks: Sequence[Any]) -> None:
    """Runs those of one handler. Django would drop all that follow an error, also those of the other messages."""
    for _, callback, is_robust in callbacks:
        try:
            callback()
        except Exception as error:
            _log.warning("an on_commit callback has failed with %s", type(error).__name__)
            if not is_robust:
                return


@contextmanager
def _as_a_request() -> Iterator[None]:
    """Closes the broken and the expired connections of the other aliases, as Django does around each request.

    Django would also close one that the caller of process() has opened, and may be reading its messages from.
    """

    def others() -> list[BaseDatabaseWrapper]:
        return [it for it in connections.all(initialized_only=True) if it.alias != DEFAULT_DB_ALIAS and it.connection]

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


@contextmanager
def _outside_atomic() -> Iterator[None]:
    outer = connections[DEFAULT_DB_ALIAS]
    if all(getattr(it, "_from_testcase", False) for it in outer.atomic_blocks):  # a TestCase must be able to roll it back
        yield
        return
    connections[DEFAULT_DB_ALIAS] = connections.create_connection(DEFAULT_DB_ALIAS)
    try:
        yield
    finally:
        inner, connections[DEFAULT_DB_ALIAS] = connections[DEFAULT_DB_ALIAS], outer
        inner.close()


class Message(NamedTuple):
    """The message of process() and drain(), which remain from version 0.6.0. New code uses Consumer."""

    consumer: str
    id: str | None
    context: str | None
    payload: bytes | None
    type: str | None = None
    position: int | None = None


_running = Running()
_one_at_a_time = threading.Lock()


def process(message: Message, handle: Callable[[Message], object]) -> _message.Outcome:
    """Acknowledge the message if this returns. If it raises, repeat it before the next message."""
    converted = _message.Message(message.id, message.context, message.payload, type=message.type, position=message.position)
    return _consumer(message.consumer, handle).process(converted)


def drain(consumer: str, handle: Callable[[Message], object]) -> None:
    """Processes stored messages until none is due. Call it every second, also after an error."""
    inbox = _consumer(consumer, handle)
    while True:
        # A crash counts against each message that was polled `alone`, so a process must never hold two of them.
        with _one_at_a_time:
            if not (due := inbox.poll(1)):
                return
            inbox.process(due[0])


def _consumer(name: str, handle: Callable[[Message], object]) -> Consumer:
    consumer = Consumer(name, lambda it: handle(Message(name, it.id, it.context, it.payload, it.type, it.position)))
    consumer._running = _running
    return consumer
