"""Finds the Driver for a connection. A driver's library is only imported when one of its connections is at hand."""

from collections.abc import Callable
from typing import Any

from .base import Driver
lazy from ..._libraries.psycopg import check as check_psycopg
lazy from .asyncpg import Asyncpg, check_asyncpg
lazy from .psycopg import Psycopg
lazy from .psycopg2 import Psycopg2


def driver_class(name: str) -> Callable[[Any], Driver]:
    if name == "psycopg":
        return Psycopg
    return Psycopg2 if name == "psycopg2" else Asyncpg


def check_driver(name: str) -> None:
    """Raises if we cannot work with the installed version. We use no private member of psycopg2."""
    if name == "psycopg":
        check_psycopg()
    elif name == "asyncpg":
        check_asyncpg()
