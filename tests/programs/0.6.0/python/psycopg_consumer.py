"""A complete consumer with psycopg 3, for an inbox in the schema `inbox`. worker.py shows how to use it."""

import logging
import re
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from threading import Event
from traceback import format_tb
from typing import Any

from psycopg import Connection, DataError, Rollback, errors
from psycopg.rows import class_row, scalar_row
from psycopg.types.json import Jsonb
from psycopg_pool import ConnectionPool

POLL = """SELECT id, context, payload, payload_text, type, "position", message_key, headers, attempts, alone, message_id
          FROM inbox.inbox_poll(%s, %s, lease => %s, max_attempts => %s, backoff => %s, max_per_context => 1)"""
POLL_SECONDS = 1
NOT_TEXT = re.compile("[\0\ud800-\udfff]")  # PostgreSQL rejects these in text and jsonb

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Message:
    """Pass bytes as `payload` or a string as `payload_text`, and read the same one in the handler."""

    id: str | None
    context: str | None = None
    payload: bytes | None = None
    payload_text: str | None = None
    type: str | None = None
    position: int | None = None
    message_key: bytes | None = None
    headers: dict[str, str] | None = None
    # A poll sets these.
    attempts: int = 0
    alone: bool = False
    message_id: int | None = None


class Permanent(Exception):
    """Raise it in a handler to dead-letter the message at once."""


@dataclass
class Postpone(Exception):
    """Raise it in a handler to get the message again after `delay`. That uses no attempt, and its context waits."""

    delay: timedelta


@dataclass
class Consumer:
    """`handle` writes through the connection that it gets, and raises to roll back. The other fields are the retry policy."""

    pool: ConnectionPool
    name: str
    handle: Callable[[Connection, Message], object]
    max_attempts: int = 10
    backoff: timedelta = timedelta(seconds=10)  # doubles with each failure
    lease: timedelta = timedelta(seconds=30)  # a polled message comes back this long after a crash

    def process(self, message: Message) -> None:
        """Acknowledge the message if this returns. If it raises, repeat it before the next message."""
        is_taken = False
        try:
            with self._transaction() as db:
                if is_taken := self._call(db, "inbox_take", message):
                    self.handle(db, message)
                    db.execute("SELECT inbox.inbox_done()")
        except Postpone as request:
            self._postpone(message, request.delay)
        except Exception as error:
            # If the take itself has failed, say after a timeout, no handler ran, and no attempt is used.
            result = self._fail(message, error) if is_taken else self._postpone(message, timedelta(seconds=1))
            self._log(message, error, result)

    def put(self, message: Message) -> None:
        """Stores the message for work(), without waiting for a handler. Acknowledge it as after process()."""
        try:
            with self._transaction() as db:
                self._call(db, "inbox_put", message)
        except (DataError, errors.UndefinedObject) as error:  # an invalid message, which no redelivery can fix
            self._log(message, error, self._fail(message, error))

    def poll(self, max_messages: int) -> list[Message]:
        """Leases due messages for process(), one of each context. More can be due, even if it returns fewer."""
        with self._transaction() as db:
            values = [self.name, max_messages, self.lease, self.max_attempts, self.backoff]
            return db.cursor(row_factory=class_row(Message)).execute(POLL, values).fetchall()

    def work(self, concurrency: int = 4, stop: Event | None = None) -> None:
        """Processes stored messages until `stop` is set, by default at SIGTERM or Ctrl-C. Running handlers then finish.

        The pool needs a connection for each of the `concurrency` threads, beside those of process() and put().
        """
        stop = stop or stop_on_signal()
        running: set[Future[None]] = set()
        with ThreadPoolExecutor(concurrency) as workers:
            while not stop.is_set():
                running = {job for job in running if not job.done()}
                due = self._poll_for(concurrency - len(running))
                for message in due:
                    running.add(job := workers.submit(self._work_on, message, stop))
                    if message.alone:  # a crash now counts against it, so start no other handler, unless it hangs
                        wait([job], self.lease.total_seconds())
                if not running:
                    time.sleep(POLL_SECONDS)
                elif not due:
                    wait(running, POLL_SECONDS, FIRST_COMPLETED)

    def _poll_for(self, idle_workers: int) -> list[Message]:
        try:
            return self.poll(idle_workers) if idle_workers else []
        except Exception as error:
            log.warning("%s: cannot poll: %r", self.name, error)
            return []

    def _work_on(self, message: Message, stop: Event) -> None:
        try:
            if stop.is_set():
                self._postpone(message, timedelta(0))  # another process need not wait for the lease
            else:
                self.process(message)
        except Exception as error:
            self._log(message, error, "it comes back after its lease")

    def _postpone(self, message: Message, delay: timedelta) -> Any:
        with self._transaction() as db:
            return self._call(db, "inbox_postpone", message, delay=delay)

    def _fail(self, message: Message, error: Exception) -> Any:
        def record(text: str) -> Any:
            with self._transaction() as db:
                return self._call(
                    db, "inbox_record_failure", message, error=text, sqlstate=getattr(error, "sqlstate", None),
                    max_attempts=1 if isinstance(error, Permanent) else self.max_attempts, backoff=self.backoff)

        try:
            return record(repr(error))
        except (UnicodeEncodeError, errors.UntranslatableCharacter):  # the database is not in UTF-8
            return record(ascii(error))

    def _log(self, message: Message, error: Exception, result: str) -> None:
        """Leaves out the error's text, which can quote the payload. inbox_messages.last_error has it."""
        kind, stack = getattr(error, "sqlstate", None) or type(error).__name__, "".join(format_tb(error.__traceback__))
        log.warning("%s: message %r failed with %s: %s\n%s", self.name, message.id, kind, result, stack.rstrip())

    @contextmanager
    def _transaction(self) -> Iterator[Connection]:
        with self.pool.connection() as db, db.transaction():
            try:
                yield db
            except Rollback as error:  # transaction() would swallow it, and the message would be acknowledged
                raise RuntimeError("the handler raised psycopg.Rollback") from error
            except errors.ReadOnlySqlTransaction:  # a demoted primary: only a new connection finds its successor
                db.close()
                raise

    def _call(self, db: Connection, function: str, it: Message, **options: object) -> Any:
        values = {"consumer": self.name, "id": it.id, "context": it.context, "type": it.type, "position": it.position}
        arguments = clean(values | options) | (content(it) if it.message_id is None else {})  # the inbox has it if polled
        placeholders = ", ".join(f'"{name}" => %({name})s' for name in arguments)
        return db.cursor(row_factory=scalar_row).execute(f"SELECT inbox.{function}({placeholders})", arguments).fetchone()


def content(it: Message) -> dict[str, object]:
    payload = it.payload if it.payload_text is None else it.payload_text
    if isinstance(payload, str) and NOT_TEXT.search(payload):
        payload = payload.encode(errors="surrogatepass")
    return {
        "payload_text" if isinstance(payload, str) else "payload": payload,
        "message_key": it.message_key,
        "headers": None if it.headers is None else Jsonb(clean(it.headers)),
    }


def clean(value: Any) -> Any:
    if isinstance(value, dict):
        return {clean(name): clean(it) for name, it in value.items()}
    return NOT_TEXT.sub("\ufffd", value) if isinstance(value, str) else value


def stop_on_signal() -> Event:
    """Returns an event that SIGTERM and Ctrl-C set. Call it in the main thread; several consumers can share the event."""
    stop = Event()

    def on_signal(*_: object) -> None:
        stop.set()
        log.info("stopping")

    for number in signal.SIGTERM, signal.SIGINT:
        signal.signal(number, on_signal)
    return stop
