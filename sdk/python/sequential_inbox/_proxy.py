"""What a psycopg handler gets: a proxy for the connection, which ends with the handler or with the transaction (W4)."""

from types import FunctionType, MethodType
from typing import Any

from psycopg import InterfaceError

from ._drivers.psycopg import Psycopg
from ._transaction import ENDED, REVOKED


class ConnectionProxy:
    """Its cursors, savepoints and pipelines refer to the proxy too, so none of them leads around it."""

    _driver: Psycopg
    _is_revoked: bool

    def __init__(self, driver: Psycopg) -> None:
        vars(self).update(_driver=driver, _is_revoked=False)

    def _revoke(self) -> None:
        """A statement that has begun holds the connection's lock, so it ends before our next one."""
        vars(self)["_is_revoked"] = True

    def _lent(self) -> Any:
        if self._is_revoked:
            raise InterfaceError(REVOKED)
        return self._driver.db

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # a statement that has begun needs these to end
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
    def connection(self) -> "ConnectionProxy":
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
