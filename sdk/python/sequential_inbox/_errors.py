"""Reads errors, which ORMs and task groups wrap in others."""

from collections.abc import Iterator
from traceback import format_exception, format_exception_only

from psycopg import InterfaceError, OperationalError

from ._message import Permanent, Postpone
from ._values import readable

READ_ONLY = "25006"
OUTAGE = "08", "57P", "53300", "25P03", READ_ONLY  # prefixes of the SQLSTATEs of a lost or refused connection


def causes(error: BaseException) -> Iterator[BaseException]:
    """Yields the error and all that it wraps, the outermost first.

    It ignores __context__: an error that happens while the handler deals with another one does not wrap that one.
    """
    found = [error]
    for it in found:
        yield it
        for cause in it.__cause__, *(it.exceptions if isinstance(it, BaseExceptionGroup) else ()):
            if cause is not None and not any(cause is known for known in found):  # a chain can have a cycle
                found.append(cause)


def decision(error: BaseException) -> Permanent | Postpone | None:
    return next((it for it in causes(error) if isinstance(it, Permanent | Postpone)), None)


def sqlstate(error: BaseException) -> str | None:
    states = (getattr(it, "sqlstate", None) for it in causes(error))
    return next((it for it in states if isinstance(it, str) and len(it) == 5 and it.isascii() and it.isalnum()), None)


def is_outage(error: BaseException) -> bool:
    """Returns whether the connection or the server is gone."""
    if state := sqlstate(error):
        return state.startswith(OUTAGE)
    if getattr(error, "connection_invalidated", False):  # by SQLAlchemy
        return True
    return any(isinstance(it, OperationalError | InterfaceError | OSError) for it in causes(error))


def lacks_character(error: BaseException) -> bool:
    """Returns whether the server or the driver has refused a text, because the database is not in UTF-8."""
    return sqlstate(error) == "22P05" or any(isinstance(it, UnicodeEncodeError) for it in causes(error))


def describe(error: BaseException) -> str:
    """Returns the error's text, and then the traceback with its causes."""
    return readable("".join(format_exception_only(error) + format_exception(error)).rstrip())
