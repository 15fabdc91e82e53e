"""Relies on what the Python package 0.10.0 began to promise. It never changes, and must type-check and run with later ones.

That version added no public name. The PG* variables name a new database, in which the extension may be installed in the
schema `inbox`.
"""

import logging
from typing import Any

from psycopg import Connection
from psycopg.errors import RaiseException
from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer, Message, install


def ignore(db: Connection[Any], message: Message) -> None:
    pass


def an_unexpected_error_of_the_take_is_raised(pool: ConnectionPool[Any]) -> None:
    """The take stores this early message. Only the first insert fails, so a postponement would succeed and hide the error."""
    with pool.connection() as db:
        db.execute("""
            SELECT inbox.inbox_declare_sequence('steps', ordering => 'position');
            CREATE SEQUENCE inserts;
            CREATE FUNCTION fail_once() RETURNS trigger LANGUAGE plpgsql AS $$
                BEGIN IF nextval('public.inserts') = 1 THEN RAISE 'a broken trigger'; END IF; RETURN NEW; END $$;
            CREATE TRIGGER fail_once BEFORE INSERT ON inbox.sequenced_message FOR EACH ROW EXECUTE FUNCTION fail_once()""")
    consumer, early = Consumer(pool, "steps", ignore), Message("two", "order-7", position=2)
    try:
        outcome = consumer.process(early)
    except RaiseException:
        assert consumer.process(early) == "not_taken"
    else:
        raise AssertionError(f"process() has returned {outcome}")


def main() -> None:
    logging.getLogger("sequential_inbox").setLevel(logging.ERROR)
    with ConnectionPool(min_size=1) as pool:
        install(pool)
        an_unexpected_error_of_the_take_is_raised(pool)


main()
