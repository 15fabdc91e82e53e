"""Finds the Driver for a connection. A driver's library is only imported when one of its connections is at hand."""

from typing import Any

from .base import Driver


def driver_of(name: str, db: Any) -> Driver:
    if name == "psycopg":
        from .psycopg import Psycopg

        return Psycopg(db)
    if name == "psycopg2":
        from .psycopg2 import Psycopg2

        return Psycopg2(db)
    from .asyncpg import Asyncpg

    return Asyncpg(db)
