"""Drives the put() that webhook.py calls, on connections in autocommit mode. ../suite/tools/services.rs sends HTTP requests."""

from commands import serve
from psycopg_driver import PsycopgDriver
from python_driver import run_now

driver = PsycopgDriver(autocommit=True)
serve(lambda it: run_now(driver.obey(it._replace(name="put") if it.name == "deliver" else it)))
