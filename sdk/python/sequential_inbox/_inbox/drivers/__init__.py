"""Finds the Driver for a connection. A driver's library is only imported when one of its connections is at hand."""

from collections.abc import Callable
from functools import cache
from typing import Any

from .base import Driver


@cache
def driver_class(name: str) -> Callable[[Any], Driver]:
    if name == "psycopg":
        from .psycopg import Psycopg

        return Psycopg
    if name == "psycopg2":
        from .psycopg2 import Psycopg2

        return Psycopg2
    from .asyncpg import Asyncpg

    return Asyncpg
