"""The consumer for Django. The handler gets only the message, and uses the ORM on the default database."""

import threading
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple

from django.db import DEFAULT_DB_ALIAS, connections, transaction

from . import _message
from ._consumers import Blocking
from ._psycopg import disconnect
from ._running import Running
from ._transaction import Transaction

__all__ = ["Consumer", "Message", "drain", "process"]


@dataclass
class Consumer(Blocking[Callable[[_message.Message], object]]):
    """Consumer(name, handle, …) takes a sequential_inbox.Message, and has the methods of sequential_inbox.Consumer."""

    def put(self, message: _message.Message) -> None:
        """Stores the message for work(). It commits at once, on a second connection if you are in an atomic block."""
        with _outside_atomic():
            super().put(message)

    @asynccontextmanager
    async def _begin(self) -> AsyncIterator[Transaction]:
        db = connections[DEFAULT_DB_ALIAS]
        try:
            if not db.in_atomic_block and not db.get_autocommit():
                raise RuntimeError("the consumer needs Django's autocommit mode, or atomic() would commit nothing")
            with ExitStack() as atomic:
                # Without durable, an outer transaction would turn this into a savepoint that commits nothing.
                atomic.enter_context(transaction.atomic(durable=True))
                yield _DjangoTransaction(atomic)
        finally:
            # Django replaces a dead connection, and returns one to its pool, only at the end of a request.
            if not db.in_atomic_block and db.connection and (db.connection.closed or getattr(db, "pool", None)):
                db.close()


class _DjangoTransaction:
    def __init__(self, atomic: ExitStack) -> None:
        self.atomic = atomic
        self.db = connections[DEFAULT_DB_ALIAS]
        self.thread = threading.current_thread()

    async def query(self, sql: str, values: Mapping[str, Any]) -> Sequence[Sequence[Any]]:
        with self.db.cursor() as cursor:  # raises after set_rollback(True), which atomic() would obey in silence
            cursor.execute(sql, values)
            return list(cursor)

    @asynccontextmanager
    async def lend(self) -> AsyncIterator[tuple[()]]:
        if threading.current_thread() is self.thread:
            yield ()
            return
        # Each thread has its own connection, which would write outside the transaction.
        self.db.inc_thread_sharing()
        connections[DEFAULT_DB_ALIAS] = self.db
        try:
            yield ()
        finally:
            del connections[DEFAULT_DB_ALIAS]
            self.db.dec_thread_sharing()
            connections.close_all()

    async def abort(self) -> None:
        # The old connection stays in its atomic block for ever, where Django does not reconnect. This thread gets another.
        self.atomic.pop_all()
        del connections[DEFAULT_DB_ALIAS]
        if self.db.connection:
            await disconnect(self.db.connection)
        self.db.close()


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
