"""Classifies errors. ORMs and task groups wrap them in others, so most functions here search the whole chain of causes."""

import logging
from collections.abc import Iterator, Mapping
from traceback import format_exception, format_exception_only, format_tb

from .isolation import Isolation, is_stricter
from .message import Message, Permanent, Postpone
from .values import readable

READ_ONLY = "25006"
UNDEFINED_FUNCTION = "42883"
UNDECLARED = "42704"
DECLARED = "inbox_declared"  # the constraint that the inbox names in that error
DISK_FULL = "53100"
INSUFFICIENT_RESOURCES = "53"  # the class of a full disk, and of a lack of memory or connections
LOST = "08", "57P", "53300", "25P03"  # prefixes of the SQLSTATEs of a lost or refused connection
TRANSIENT = "40", "55P03", "57"  # conflicts, timeouts and cancels
# The note that marks an error from getting a connection. The SQLSTATE cannot show that, because a refused login can have
# the same one as a statement.
NO_CONNECTION = "The pool or the server has given no connection."
AT_RECORD = "at the record "  # begins the note of note_record()
LOST_CLASSES = {f"{driver}.{name}" for driver in ("psycopg", "psycopg2") for name in ("OperationalError", "InterfaceError")}
LOST_CLASSES.add("sqlalchemy.exc.TimeoutError")  # from its pool

log = logging.getLogger("sequential_inbox")


class CommitWaits(RuntimeError):
    """An earlier COMMIT is still waiting for the synchronous standby. That is an outage, but the connection is healthy."""


class ForeignTransaction(ConnectionError):
    """The pool has handed out a connection with somebody else's open transaction, probably a test's.

    It is raised to the caller at once: a test whose transaction is gone must not go on to commit on another connection.
    """


class NoTest(RuntimeError):
    """The consumer has test_pool=True, but no test has begun a transaction on its connection."""


class StricterIsolation(RuntimeError):
    """The handler has asked for this isolation level, so its transaction must begin again."""

    def __init__(self, level: Isolation) -> None:
        super().__init__(f"the handler asks for the isolation level {level}: give its consumer that as the option isolation")
        self.level = level


def causes(error: BaseException, with_contexts: bool = False) -> Iterator[BaseException]:
    """Yields the error and all that it wraps, the outermost first.

    By default it ignores __context__: an error that happens while a handler deals with another does not wrap that one.
    """
    found = [error]
    for it in found:
        yield it
        members = it.exceptions if isinstance(it, BaseExceptionGroup) else ()
        for cause in it.__cause__, it.__context__ if with_contexts else None, *members:
            if cause is not None and not any(cause is known for known in found):  # a chain can have a cycle
                found.append(cause)


def decision(error: BaseException) -> Permanent | Postpone | None:
    """Returns the Permanent or Postpone with which the handler has decided what happens to its message."""
    return next((it for it in causes(error) if isinstance(it, Permanent | Postpone)), None)


def stricter_isolation(error: BaseException, tried: Isolation | None) -> Isolation | None:
    """Returns the level that the handler has asked for, unless its transaction was to have that already."""
    levels = (it.level for it in causes(error, with_contexts=True) if isinstance(it, StricterIsolation))
    return next((it for it in levels if is_stricter(it, tried)), None)


def sqlstate(error: BaseException) -> str | None:
    states = (getattr(it, name, None) for it in causes(error) for name in ("sqlstate", "pgcode"))
    return next((it for it in states if isinstance(it, str) and len(it) == 5 and it.isascii() and it.isalnum()), None)


def is_outage(error: BaseException) -> bool:
    """Returns whether the inbox's own call has failed for a reason that says nothing about its message."""
    return is_refusal(error) or is_lost(error)


def is_refusal(error: BaseException) -> bool:
    """Returns whether the server is connected, but cannot do the inbox's call now, such as with a full disk."""
    is_unable = (sqlstate(error) or "").startswith((READ_ONLY, INSUFFICIENT_RESOURCES))
    return is_unable or isinstance(error, CommitWaits) or has_outdated_library(error)


def has_outdated_library(error: BaseException) -> bool:
    """Returns whether the inbox's own call needs a symbol that its session's library lacks, as after an upgrade.

    A function that is not installed has the same SQLSTATE, but the parser adds its position in the statement.
    """
    if sqlstate(error) != UNDEFINED_FUNCTION:
        return False
    reports = ((it.diag, "statement_position") if hasattr(it, "diag") else (it, "position") for it in causes(error))
    return not any(getattr(report, name, None) for report, name in reports)


def is_invalid(error: BaseException) -> bool:
    """Returns whether the inbox has refused the message itself, so that no redelivery can help."""
    return (sqlstate(error) or "").startswith(("22", UNDECLARED))


def lacks_sequence(error: BaseException) -> bool:
    """Returns whether the inbox has refused a record's context, because its consumer has no declared sequence.

    The SQLSTATE alone does not show that: a hook of the application gets it too, for example for a missing type.
    """
    is_ours = sqlstate(error) == UNDECLARED and DECLARED in map(constraint_name, causes(error))
    return is_ours and bool(noted_record(error))


def constraint_name(error: BaseException) -> object:
    """psycopg and psycopg2 have the fields of an error in `diag`, and asyncpg in the error itself."""
    return getattr(getattr(error, "diag", error), "constraint_name", None)


def is_conflict(error: BaseException) -> bool:
    """Returns whether the error is a serialization failure or a deadlock."""
    return sqlstate(error) in ("40001", "40P01")


def is_transient(error: BaseException) -> bool:
    """Returns whether inbox_take() was only interrupted, so that its message can be postponed (W10).

    Any other error may recur for ever, which postponing would hide.
    """
    state = sqlstate(error)
    return state is None or state.startswith(TRANSIENT) or is_outage(error)


def is_lost(error: BaseException) -> bool:
    """Returns whether the connection is gone, or none could be had."""
    if got_no_connection(error):
        return True
    if state := sqlstate(error):
        return state.startswith(LOST)
    if getattr(error, "connection_invalidated", False):  # by SQLAlchemy
        return True
    return any(isinstance(it, OSError) or is_drivers_loss(it) for it in causes(error))


def got_no_connection(error: BaseException) -> bool:
    return any(NO_CONNECTION in getattr(it, "__notes__", ()) for it in causes(error))


def note_record(error: BaseException, headers: object) -> None:
    """Lets the Kafka loop's log name the record for which the inbox has raised, also through process_batch()."""
    if isinstance(headers, Mapping) and (record := headers.get("kafka_record")) and not noted_record(error):
        error.add_note(f"{AT_RECORD}{record}")


def noted_record(error: BaseException) -> str:
    """Returns the text that note_record() has added, or an empty one."""
    return next((it for it in getattr(error, "__notes__", ()) if it.startswith(AT_RECORD)), "")


def is_drivers_loss(error: BaseException) -> bool:
    """psycopg2 reports some lost connections as DatabaseError."""
    return full_name(type(error)) == "psycopg2.DatabaseError" or is_instance(error, LOST_CLASSES)


def is_instance(error: BaseException, classes: set[str]) -> bool:
    """Compares names, because a library need not be installed."""
    return not classes.isdisjoint(map(full_name, type(error).__mro__))


def full_name(kind: type) -> str:
    return f"{kind.__module__}.{kind.__name__}"


def add_reason(error: BaseException) -> None:
    """Adds a note that says why the server has ended an idle session (W11).

    psycopg2 leaves that out of its error, but libpq knows it until the connection is closed.
    """
    for it in causes(error):
        if type(it).__module__ == "psycopg2" and (cursor := getattr(it, "cursor", None)) and cursor.connection.closed == 2:
            it.add_note(cursor.connection.info.error_message or "")


def lacks_character(error: BaseException) -> bool:
    """Returns whether the server or the driver has refused a text, because the database is not in UTF-8."""
    return sqlstate(error) == "22P05" or any(isinstance(it, UnicodeEncodeError) for it in causes(error))


def describe(error: BaseException) -> str:
    """Returns the error's text, and then the traceback with its causes."""
    return readable("".join(format_exception_only(error) + format_exception(error)).rstrip())


def as_ascii(text: str) -> str:
    """Escapes all other characters, so that a database with any encoding can store the text."""
    return readable(text).encode("ascii", "backslashreplace").decode()


def kind_and_stack(error: BaseException) -> tuple[str, str]:
    """Returns the SQLSTATE or class, and the traceback. The log must not show the text, which can quote the payload (W12)."""
    return sqlstate(error) or type(error).__name__, "".join(format_tb(error.__traceback__)).rstrip()


def log_text(consumer: str, subject: str, error: BaseException) -> None:
    """Only the debug level has the error's text, because that can quote the payload (W12)."""
    if log.isEnabledFor(logging.DEBUG):
        log.debug("%s: the error of %s was %s", consumer, subject, describe(error))


def log_callback(consumer: str, message: Message | None, error: BaseException) -> None:
    whose = f" of message {message.id!r}" if message else ""
    log.warning("%s: a callback%s has failed after the transaction with %s\n%s", consumer, whose, *kind_and_stack(error))
