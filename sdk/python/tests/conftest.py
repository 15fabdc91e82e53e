"""Runs the tests in a new database on the server of DATABASE_URL. They cover what the conformance suite cannot express."""

import os
import sys
from pathlib import Path

import psycopg
import pytest

pytest.register_assert_rewrite("support")

INBOX_SQL = Path(__file__).parents[3] / "client/inbox.sql"
SETUP = """
    SELECT inbox.inbox_declare_sequence('steps', ordering => 'position');
    SELECT inbox.inbox_declare_sequence('billing', ordering => 'arrival');
    CREATE TABLE ledger (entry serial PRIMARY KEY, message_id text, context text)"""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--edition", choices=["inbox.sql", "extension"], default="inbox.sql", help="the edition to test with")


def pytest_sessionstart(session: pytest.Session) -> None:
    """Sets the PG* variables, which all drivers and child processes read, before a test module opens its pool."""
    if not (url := os.environ.get("DATABASE_URL")):
        raise pytest.UsageError("set DATABASE_URL to a database whose user can create others")
    name = f"sdk_python_{os.getpid()}"
    server = psycopg.connect(url, autocommit=True)
    session.config.add_cleanup(server.close)
    server.execute(f"CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'")

    def drop_database() -> None:
        server.execute(f"DROP DATABASE {name} WITH (FORCE)")

    session.config.add_cleanup(drop_database)
    for option in psycopg.pq.Conninfo.parse(url.encode()):
        if option.envvar and option.val:
            os.environ[option.envvar.decode()] = option.val.decode()
    os.environ |= {"PGDATABASE": name, "PYTHONPATH": os.pathsep.join(sys.path)}

    with psycopg.connect() as db:
        if session.config.getoption("edition") == "extension":
            db.execute("CREATE SCHEMA inbox; CREATE EXTENSION sequential_inbox SCHEMA inbox")
        else:
            db.execute("SET LOCAL inbox_install.schema = 'inbox'")
            db.execute(INBOX_SQL.read_bytes())
        db.execute(SETUP)


@pytest.fixture(autouse=True)
def empty_inbox() -> None:
    with psycopg.connect() as db:
        db.execute("SELECT inbox.inbox_reset(); TRUNCATE ledger")
