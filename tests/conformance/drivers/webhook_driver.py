"""Drives the put() that webhook.py calls, on connections in autocommit mode. ../suite/services.rs sends HTTP requests."""

from psycopg_pool import ConnectionPool

from commands import serve
from psycopg_driver import autocommit, consumer, drain, message

with ConnectionPool(min_size=2, kwargs={"autocommit": True}) as pool:
    serve(
        deliver=lambda it: consumer(pool, it).put(message(it)),
        drain=lambda it: drain(consumer(pool, it)),
        autocommit=autocommit,
    )
