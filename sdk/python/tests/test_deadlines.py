"""The deadlines of calls and COMMITs that may rightly wait."""

import socket
import subprocess
import sys
from contextlib import closing
from typing import Any
from unittest.mock import Mock, patch

import psycopg2
from django.db import transaction
from pytest import mark, raises
from sequential_inbox import Message
from sequential_inbox._inbox.calls import Inbox
from sequential_inbox._inbox.drivers.psycopg2 import Psycopg2
from sequential_inbox._inbox.patience import commits_of
from sequential_inbox._styles.threads import finish
from sqlalchemy import event

from stacks import NAMES, started
from support import NEVER, PATIENCE, at_commit, ledger, sessions, stored, until


def test_psycopg2_leaves_no_call_waiting_although_it_cannot_cancel() -> None:
    with started("psycopg2") as stack, closing(psycopg2.connect("")) as rival:
        rival.cursor().execute("SELECT inbox.inbox_take('plain', 'm', NULL, '')")
        with patch("sequential_inbox._inbox.patience.MARGIN_SECONDS", -29.5), raises(Exception, match="closed|EOF|lock timeout"):
            stack.run(stack.consumer("plain", stack.book).process(Message("m")))
        until(lambda: not sessions("wait_event_type = 'Lock'"))


def test_psycopg2_keeps_a_shorter_lock_timeout() -> None:
    with started("psycopg2", connect_args={"options": "-c lock_timeout=50"}) as stack, closing(psycopg2.connect("")) as rival:
        rival.cursor().execute("SELECT inbox.inbox_take('plain', 'm', NULL, '')")
        with raises(Exception, match="lock timeout"):
            stack.run(stack.consumer("plain", stack.book).process(Message("m")))


def test_a_handler_of_psycopg2_has_the_limits_of_its_session() -> None:
    async def handle(db: Any, message: Message) -> None:
        assert [await stack.execute(db, f"SHOW {it}_timeout") for it in ("lock", "statement")] == ["4min", "5min"]

    with started("psycopg2", connect_args={"options": "-c lock_timeout=4min -c statement_timeout=5min"}) as stack:
        assert stack.run(stack.consumer("plain", handle, timeout=NEVER).process(Message("m"))) == "processed"


def test_psycopg2_sends_no_cancel_to_a_silent_server() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        db = Mock(fileno=client.fileno, info=Mock(transaction_status=psycopg2.extensions.TRANSACTION_STATUS_ACTIVE))
        with patch("sequential_inbox._inbox.drivers.psycopg2.CANCEL_SECONDS", 0.1):
            finish(Psycopg2(db).disconnect())
    assert db.close.called and not db.cancel.called


def test_the_command_timeout_of_asyncpg_does_not_end_a_commit() -> None:
    """It begins with the COMMIT, so that a busy machine cannot fail an earlier statement."""

    async def handle(db: Any, message: Message) -> None:
        await stack.book(db, message)
        connection = await db.connection()
        own = (await connection.get_raw_connection()).driver_connection
        event.listen(connection.sync_connection, "commit", lambda _: shorten(own))

    def shorten(db: Any) -> None:
        db._config = db._config._replace(command_timeout=0.01)

    with at_commit("pg_sleep(0.3)"), started("asyncpg") as stack:
        assert stack.run(stack.consumer("plain", handle).process(Message("m"))) == "processed"


@mark.parametrize("name", NAMES)
def test_a_commit_that_waits_in_vain_for_the_trial_uses_no_attempt(name: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        await stack.book(db, message)
        commits.trial.acquire()

    async def postpone(*arguments: Any) -> Any:
        commits.trial.release()
        return await Inbox.postpone(consumer._parts.inbox, *arguments)

    with started(name) as stack, patch("sequential_inbox._inbox.patience.TRIAL_WAIT_SECONDS", 0):
        consumer = stack.consumer("plain", handle)
        commits = commits_of(stack.consumer("other", handle)._parts.database.pool_key())
        with patch.object(consumer._parts.inbox, "postpone", postpone):
            assert (stack.run(consumer.process(Message("m"))), ledger()) == ("postponed", [])


def test_a_callback_after_the_trial_can_call_the_inbox() -> None:
    async def handle(db: Any, message: Message) -> None:
        transaction.on_commit(lambda: consumer.put(Message("next")))

    with started("django") as stack:
        commits = commits_of((consumer := stack.consumer("plain", handle))._parts.database.pool_key())
        commits.misses = 1
        assert (consumer.process(Message("m")), stored(), commits.misses) == ("processed", ["next"], 0)


@mark.parametrize("prelude", ["", "import gevent.monkey; gevent.monkey.patch_all()"], ids=["threads", "gevent"])
def test_the_watchdog_never_calls_a_mock_of_sleep(prelude: str) -> None:
    """The mock is there before the import too. If the watchdog called it, its error would end the ticks."""
    program = f"""if True:
        {prelude}
        import threading, unittest.mock
        with unittest.mock.patch("time.sleep", side_effect=SystemExit) as sleep:
            from sequential_inbox._inbox.deadline import TICK_SECONDS, Deadline
            with (deadline := Deadline("plain", is_async=False)).watch(print):
                while deadline.now < 2 * TICK_SECONDS and not sleep.called:
                    threading.Event().wait(0.05)
        sleep.assert_not_called()"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=PATIENCE)
