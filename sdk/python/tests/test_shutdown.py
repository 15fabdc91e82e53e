"""A stop during a poll, with a shutdown_timeout of 0. A lease that is left would count as a crash."""

import threading
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from typing import Any
from unittest.mock import patch

import psycopg2
from pytest import fixture, mark
from sequential_inbox import Message
from sequential_inbox._workers.workers import Workers

from stacks import settled, started
from support import NEVER, execute, ledger, sessions, value

LEASES = "SELECT count(*) FROM inbox.inbox_messages WHERE leased_until > now()"


@fixture
def holder() -> Iterator[Any]:
    """Until this connection ends its transaction, each call of hold() waits."""
    execute("""CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql
               AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END'""")
    with closing(psycopg2.connect("")) as db:
        db.cursor().execute("SELECT pg_advisory_xact_lock(1)")
        yield db
    execute("DROP FUNCTION hold CASCADE")


@mark.parametrize("name", ["psycopg2", "asyncpg", "async_pool"])
@mark.parametrize("stage", ["statement", "commit"])
def test_no_lease_is_left(name: str, stage: str, holder: Any) -> None:
    async def work() -> None:
        await settled(consumer.work(1, stop))
        if stage == "statement":  # it has nothing to wait for
            holder.rollback()
        await stack.until(lambda: not sessions("backend_xid IS NOT NULL"))
        assert (value(LEASES), ledger()) == (0, [])

    async def stop_in_poll() -> None:
        await stack.until(lambda: sessions("wait_event = 'advisory'"))
        stop.set()
        if stage == "commit":
            await stack.until(lambda: has_decided.called)
            holder.rollback()

    stop = threading.Event()
    spy = patch.object(Workers, "holds_messages", autospec=True, side_effect=Workers.holds_messages)
    with started(name) as stack, spy as has_decided:
        consumer = stack.consumer("plain", stack.book, shutdown_timeout=timedelta(0), lease=NEVER)
        stack.run(consumer.put(Message("m")))
        execute(f"""CREATE CONSTRAINT TRIGGER hold AFTER UPDATE ON inbox.sequenced_message
            INITIALLY {"DEFERRED" if stage == "commit" else "IMMEDIATE"} FOR EACH ROW EXECUTE FUNCTION hold()""")
        stack.run_together(work(), stop_in_poll())
