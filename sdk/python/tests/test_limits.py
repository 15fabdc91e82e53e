"""The time limit of a handler, in each of the ways in which it can run."""

import asyncio
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import nullcontext
from contextvars import ContextVar
from datetime import timedelta
from typing import Any
from unittest.mock import patch

from django.db import connection
from pytest import fixture, mark, raises
from sequential_inbox import Message

from stacks import NAMES, started
from support import HAS_PSYCOPG, NEVER, PATIENCE, last_error, ledger, sessions, until, value
from topics import Topic

BLOCKING = [it for it in NAMES if "async" not in it]

variable: ContextVar[str] = ContextVar("variable", default="unset")


@fixture
def short_default() -> Iterator[None]:
    with patch.multiple("sequential_inbox._processing.cancellation", DEFAULT_LEASES=0, DEFAULT_SECONDS=1, SHORTEST_ERRAND_SECONDS=0):
        yield


@mark.parametrize(("lease", "seconds"), [(5, 300), (60, 600)])
def test_the_default_is_ten_leases_and_at_least_five_minutes(lease: int, seconds: int) -> None:
    with started("psycopg2") as stack, patch("sequential_inbox._inbox.deadline.Deadline.limit_handler") as limit:
        stack.consumer("plain", stack.book, lease=timedelta(seconds=lease)).process(Message("m"))
    assert limit.call_args.args[0] == seconds


@mark.usefixtures("short_default")
@mark.parametrize("name", NAMES)
def test_the_default_limit_ends_a_statement_and_leaves_the_handler_with_its_caller(name: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        threads.append(threading.current_thread())
        await stack.book(db, message)
        await stack.execute(db, "SELECT pg_sleep(3600)")

    threads: list[threading.Thread] = []
    with started(name) as stack:
        assert stack.run(stack.consumer("plain", handle).process(Message("m"))) == "retry"
    assert "the default limit of 1 s: set timeout" in last_error()
    assert (ledger(), threads, value("SELECT attempts FROM inbox.inbox_messages")) == ([], [threading.current_thread()], 1)
    until(lambda: not sessions("wait_event = 'PgSleep'"))


@mark.usefixtures("short_default")
@mark.parametrize("name", NAMES)
def test_a_handler_that_hangs_outside_the_database_loses_its_transaction(name: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        await stack.book(db, message)
        if stack.runner:
            await asyncio.Event().wait()
        until(lambda: not sessions("state = 'idle in transaction'"))

    with started(name) as stack:
        assert stack.run(stack.consumer("plain", handle).process(Message("m"))) == "retry"
    assert ledger() == [] and "the default limit" in last_error()


@mark.usefixtures("short_default")
@mark.parametrize(("name", "concurrency"), [(it, 1) for it in BLOCKING] + [("django", 2)])
def test_the_kafka_loop_goes_on_without_a_thread_that_hangs(name: str, concurrency: int) -> None:
    """The handler wakes up later, and must then be unable to write."""

    async def handle(db: Any, message: Message) -> None:
        if message.id != "a1":
            return await stack.book(db, message)
        hung.append(threading.current_thread())
        release.wait(PATIENCE)
        await stack.book(db, message)

    async def scene() -> None:
        until(lambda: value("SELECT count(*) FROM inbox.inbox_messages WHERE attempts = 1"))
        with patch("sequential_inbox._processing.cancellation.DEFAULT_SECONDS", PATIENCE):
            topic.send_ids("b1 c1")
            until(lambda: len(ledger()) == 2)
        release.set()
        until(lambda: not hung[0].is_alive())

    hung: list[threading.Thread] = []
    topic, release = Topic(), threading.Event()
    topic.send_ids("a1")
    with started(name, size=4) as stack:
        topic.consume_while(stack, stack.consumer("billing", handle, concurrency=concurrency, backoff=NEVER), scene)
    assert (sorted(ledger()), topic.committed()) == (["b1", "c1"], 3)
    assert "the default limit" in last_error("attempts = 1")


@mark.parametrize("timeout", [None, NEVER])
def test_a_worker_runs_the_handler_in_the_thread_of_its_transaction(timeout: timedelta | None) -> None:
    """Only without a timeout do the commit's hooks see the handler's variables."""

    async def handle(db: Any, message: Message) -> None:
        variable.set("set")
        seen.append(threading.current_thread())
        db.on_commit(lambda: seen.extend([threading.current_thread(), variable.get()]))
        stop.set()

    seen: list[object] = []
    with started("django") as stack:
        consumer, stop = stack.consumer("plain", handle, timeout=timeout), threading.Event()
        consumer.put(Message("m"))
        consumer.work(1, stop)
    assert seen[1:] == [seen[0], "unset" if timeout else "set"]


@mark.parametrize(("fault", "text"), [
    (None, "due to administrator command"),
    ("CREATE TEMP TABLE once (number int UNIQUE INITIALLY DEFERRED); INSERT INTO once VALUES (1), (1)", "UniqueViolation"),
])
def test_a_worker_records_why_the_end_of_its_transaction_has_failed(fault: str | None, text: str) -> None:
    """Our threads send these statements in a way of their own."""

    async def handle(db: Any, message: Message) -> None:
        stop.set()
        if fault:
            db.execute(fault)
        else:
            assert value(f"SELECT pg_terminate_backend({db.info.backend_pid}, {PATIENCE * 1000})")

    with started("pool", size=2) as stack:
        consumer, stop = stack.consumer("plain", handle), threading.Event()
        consumer.put(Message("m"))
        consumer.work(1, stop)
    assert text in last_error()


@mark.parametrize("name", ["django", "psycopg2"])
def test_a_login_that_gets_no_answer_is_given_up(name: str) -> None:
    connection.close()
    with (
        socket.create_server(("127.0.0.1", 0)) as mute,
        patch.dict("os.environ", PGHOST="127.0.0.1", PGPORT=str(mute.getsockname()[1])),
        patch("sequential_inbox._processing.sessions.LOGIN_SECONDS", 1),
        patch("sequential_inbox.django.LOGIN_SECONDS", 1),
        patch("psycopg.conninfo._DEFAULT_CONNECT_TIMEOUT", 1) if HAS_PSYCOPG else nullcontext(),
        started(name) as stack,
        raises(Exception, match="timeout expired"),
    ):
        stack.consumer("plain", stack.book).poll(1)


def test_with_gevent_the_workers_go_on_without_a_greenlet_that_hangs() -> None:
    program = """if True:
        import gevent.monkey
        gevent.monkey.patch_all()
        import psycopg_pool, threading
        from sequential_inbox import Consumer, Message
        from sequential_inbox._processing import cancellation
        cancellation.DEFAULT_LEASES, cancellation.DEFAULT_SECONDS, cancellation.SHORTEST_ERRAND_SECONDS = 0, 1, 0
        def handle(db, message):
            stop.set() if message.id == "next" else threading.Event().wait()
        consumer, stop = Consumer(psycopg_pool.ConnectionPool(open=True), "plain", handle), threading.Event()
        consumer.put(Message("hangs"))
        consumer.put(Message("next"))
        consumer.work(1, stop)"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=PATIENCE)
    assert "the default limit" in last_error("idempotence_id = 'hangs'")
