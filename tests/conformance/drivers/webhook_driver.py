"""Drives put() of webhook.py on connections in autocommit mode. ../suite/services.rs sends it HTTP requests."""

from psycopg_pool import ConnectionPool

from commands import serve
from psycopg_consumer import Message, drain
from psycopg_driver import autocommit, handle
from webhook import put

with ConnectionPool(min_size=2, kwargs={"autocommit": True}) as pool:
    serve(deliver=lambda it: put(pool, Message(*it)), drain=lambda it: drain(pool, it[0], handle), autocommit=autocommit)
