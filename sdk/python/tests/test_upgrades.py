"""After ALTER EXTENSION … UPDATE, a session that has loaded the old library lacks the new symbols."""

import threading
from collections.abc import Iterator
from typing import Any

from pytest import fixture, mark, raises
from sequential_inbox import Message

from stacks import NAMES, started
from support import NEVER, execute, ledger, messages, stored, value

# The schema passes all calls on. Like the loader's error, that of load() has no position.
UPGRADED = """
    CREATE SCHEMA upgraded;
    CREATE TABLE upgraded.outdated (pid integer, function text);
    CREATE FUNCTION upgraded.load(name text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
        IF EXISTS (SELECT FROM upgraded.outdated WHERE pid = pg_backend_pid() AND name ~ function) THEN
            RAISE undefined_function USING MESSAGE = 'could not find function in file';
        END IF;
    END $$"""
WRAPPERS = """
    SELECT format('CREATE FUNCTION upgraded.%I(%s) RETURNS %s LANGUAGE sql AS $$
                       SELECT upgraded.load(%1$L); SELECT * FROM inbox.%1$I(%4$s) $$',
        proname, pg_get_function_arguments(oid), pg_get_function_result(oid),
        (SELECT string_agg('$' || it, ', ') FROM generate_series(1, pronargs) AS it))
    FROM pg_proc WHERE pronamespace = 'inbox'::regnamespace
        AND proname ~ '^inbox_(take|take_batch|done|put|poll|postpone|record_failure)$'"""


@fixture(scope="module", autouse=True)
def upgraded() -> Iterator[None]:
    execute(UPGRADED)
    execute(";".join(it for [it] in execute(WRAPPERS)))
    yield
    execute("DROP SCHEMA upgraded CASCADE")


def upgrade(functions: str) -> None:
    execute(f"DELETE FROM upgraded.outdated; INSERT INTO upgraded.outdated SELECT pid, '{functions}' FROM pg_stat_activity")


@mark.parametrize("name", NAMES)
def test_an_outdated_session_is_replaced_and_uses_no_attempt(name: str) -> None:
    with started(name) as stack:
        consumer = stack.consumer("plain", stack.book, schema="upgraded", batch_size=4)
        assert stack.run(consumer.poll(1)) == []
        upgrade("put")
        stack.run(consumer.put(Message("stored")))
        [due] = stack.run(consumer.poll(1))
        upgrade("take")
        assert stack.run(consumer.process(due)) == "postponed"
        upgrade("done")
        assert stack.run(consumer.process(Message("done"))) == "postponed"
        upgrade(".")
        assert stack.run(consumer.process_batch(messages())) == ["processed"] * 4
    assert (stored(), value("SELECT sum(attempts) FROM inbox.inbox_messages")) == (["done", "stored"], 0)


@mark.parametrize("name", ["django", "psycopg2", "asyncpg"])
def test_the_workers_outlast_an_upgrade_but_not_a_missing_inbox(name: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        await stack.book(db, message)
        upgrade("poll") if message.id == "a" else stop.set()

    stop = threading.Event()
    with started(name) as stack:
        consumer = stack.consumer("plain", handle, schema="upgraded", lease=NEVER)
        for it in messages("ab"):
            stack.run(consumer.put(it))
        stack.run(consumer.work(1, stop))
        with raises(RuntimeError, match="not installed"):
            stack.run(stack.consumer("plain", handle, schema="public").work(1, threading.Event()))
    assert ledger() == ["a", "b"]


@mark.parametrize("name", NAMES)
def test_a_handlers_own_error_is_a_failure(name: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        await stack.execute(db, "DO 'BEGIN RAISE undefined_function; END'")

    with started(name) as stack:
        assert stack.run(stack.consumer("plain", handle).process(Message("m"))) == "retry"
