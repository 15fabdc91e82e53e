"""python run.py EDITION: runs the tests of the installed package in a new database. scripts/sdk/python.sh calls it.

They cover what the conformance suite cannot express.
"""

import logging
import os
import sys
import traceback
from importlib import import_module
from pathlib import Path

import django
import psycopg
from django.conf import settings
from sequential_inbox import install

SETUP = """
    SELECT inbox.inbox_declare_sequence('steps', ordering => 'position');
    SELECT inbox.inbox_declare_sequence('billing', ordering => 'arrival');
    CREATE TABLE ledger (entry serial PRIMARY KEY, message_id text, context text)"""


def run_tests(edition: str) -> bool:
    with psycopg.connect() as db:
        if edition == "extension":
            db.execute("CREATE SCHEMA inbox; CREATE EXTENSION sequential_inbox SCHEMA inbox")
        else:
            install(db)
        db.execute(SETUP)
    has_passed = True
    for path in sorted(Path(__file__).parent.glob("test_*.py")):
        for name, test in vars(import_module(path.stem)).items():
            if not name.startswith("test_"):
                continue
            with psycopg.connect() as db:
                db.execute("SELECT inbox.inbox_reset(); TRUNCATE ledger")
            try:
                test()
                print(f"ok python {path.stem}.{name} with {edition}", flush=True)
            except Exception:
                print(f"not ok python {path.stem}.{name} with {edition}\n{traceback.format_exc()}", flush=True)
                has_passed = False
    return has_passed


def main() -> None:
    os.environ["PGDATABASE"] = name = f"sdk_python_{os.getpid()}"
    logging.disable(logging.WARNING)
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": name}})
    django.setup()
    with psycopg.connect(dbname="postgres", autocommit=True) as server:
        server.execute(f"CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'")
        try:
            sys.exit(not run_tests(sys.argv[1]))
        finally:
            server.execute(f"DROP DATABASE {name} WITH (FORCE)")


main()
