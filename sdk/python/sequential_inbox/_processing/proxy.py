"""What a psycopg handler gets instead of the connection (W4).

The proxy refuses statements once the handler or the transaction has ended. Otherwise a thread or task that the handler has
left behind could write outside the transaction, or into that of the next message.
"""

from operator import attrgetter
from types import FunctionType, MethodType
from typing import Any

from psycopg import InterfaceError

from .._inbox.drivers.psycopg import Psycopg
from .._inbox.transaction import ENDED, REVOKED


class ConnectionProxy:
    """Its cursors, savepoints and pipelines refer to the proxy too, so none of them can bypass it."""

    _driver: Psycopg
    _is_revoked: bool

    # psycopg reads these several times for each statement, and __getattr__() is slow.
    _pipeline = property(attrgetter("_driver.db._pipeline"))
    _prepared = property(attrgetter("_driver.db._prepared"))
    _start_query = property(attrgetter("_driver.db._start_query"))
    lock = property(lambda self: self._lent().lock)

    def __init__(self, driver: Psycopg) -> None:
        vars(self).update(_driver=driver, _is_revoked=False)

    def _revoke(self) -> None:
        """Refuses further statements. One that has begun holds the connection's lock, so it ends before our next one."""
        vars(self)["_is_revoked"] = True

    def _lent(self) -> Any:
        if self._is_revoked:
            raise InterfaceError(REVOKED)
        return self._driver.db

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # a running statement needs psycopg's private members to finish
            return getattr(self._driver.db, name)
        db = self._lent()
        value = getattr(db, name)
        if isinstance(value, MethodType) and isinstance(function := getattr(db.__class__, name, None), FunctionType):
            return MethodType(function, self)
        return value

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._driver.db if name.startswith("_") else self._lent(), name, value)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """For isinstance(), with which psycopg's own functions tell its two kinds of connections apart."""
        return self._driver.db.__class__

    @property
    def connection(self) -> ConnectionProxy:
        return self

    def cursor(self, *arguments: object, **options: object) -> Any:
        cursor = self._lent().cursor(*arguments, **options)  # a tracer's proxy returns a cursor that it traces
        cursor._conn = self
        return cursor

    def wait(self, *arguments: object, **options: object) -> Any:
        """psycopg sends each statement through this method, and holds the connection's lock by then."""
        db = self._lent()
        if not self._driver.in_transaction() and not db.closed:
            raise InterfaceError(ENDED)
        return db.wait(*arguments, **options)
