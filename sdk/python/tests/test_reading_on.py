"""What is particular to Python when kafka.consume() reads on (K1). An id's first letter is its Kafka key."""

import logging
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing
from contextvars import ContextVar
from datetime import timedelta
from typing import Any
from unittest.mock import patch

import psycopg2
from opentelemetry import trace
from pytest import LogCaptureFixture, fixture, mark, raises
from sequential_inbox import Message
from sequential_inbox._processing.processor import Processor
from sequential_inbox.kafka import consume
from sqlalchemy import event

from stacks import settled, started
from support import NEVER, PATIENCE, ledger, sessions, stored, transactions
from topics import BOTH_STYLES, Topic

tenant: ContextVar[str] = ContextVar("tenant")
record: ContextVar[str | None] = ContextVar("record")


@fixture
def topic() -> Iterator[Topic]:
    with (
        patch("sequential_inbox._kafka.repeats.REPEAT_SECONDS", 0.01),
        patch("sequential_inbox._scheduler.schedule.REPEAT_SECONDS", 0.01),
        patch("sequential_inbox._scheduler.task.REPEAT_SECONDS", 0.01),
        patch("sequential_inbox._inbox.calls.BATCH_LIMITS", "'0'"),  # a busy machine would meet them
    ):
        yield Topic()


@mark.parametrize("name", ["django", "asyncpg"])
def test_a_handler_has_the_variables_of_the_caller_and_of_identify(name: str, topic: Topic) -> None:
    """Each handler looks only after the next record is identified, and then changes a variable."""

    def identify(message: Message) -> Message:
        record.set(message.id)
        identified.append(message.id)
        return message

    async def handle(db: Any, message: Message) -> None:
        if message.id != "a3":
            topic.send_ids("a2" if message.id == "a1" else "a3")
        await stack.until(lambda: message.id == "a3" or identified[-1] != message.id)
        seen.append((tenant.get(), record.get(), trace.get_current_span().get_span_context().trace_id))
        tenant.set("changed")
        if message.id == "a3":
            topic.stop.set()

    async def main() -> None:
        tenant.set("shop")
        with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(7, 1, is_remote=False))):
            await settled(consume(consumer, topic.config, [topic.name], identify=identify, stop=topic.stop))

    identified: list[str | None] = []
    seen: list[object] = []
    topic.send_ids("a1")
    with started(name, size=4) as stack:
        consumer = stack.consumer("billing", handle, concurrency=2)
        stack.run(main())
    assert seen == [("shop", "a1", 7), ("shop", "a2", 7), ("shop", "a3", 7)]


def test_djangos_threads_keep_their_connections_until_they_are_idle(topic: Topic) -> None:
    """Both threads get a connection, and only that of the first stays."""

    async def handle(db: Any, message: Message) -> None:
        pids.add(await stack.execute(db, "SELECT pg_backend_pid()"))
        await stack.until(lambda: len(pids) >= 2)
        await stack.book(db, message)

    async def scene() -> None:
        await stack.until(lambda: len(ledger()) == 20)
        await stack.until(lambda: sum(sessions(f"pid = {it}") for it in pids) == 1)

    pids: set[int] = set()
    topic.send_ids(" ".join(f"{key}{it}" for it in range(10) for key in "ab"))
    with started("django") as stack:
        topic.consume_while(stack, stack.consumer("billing", handle, concurrency=2), scene)
    assert len(pids) < 10  # two, unless a busy machine has kept a thread idle for a second


def test_django_does_not_log_in_for_each_message_of_a_quiet_topic(topic: Topic) -> None:
    async def handle(db: Any, message: Message) -> None:
        pids.add(await stack.execute(db, "SELECT pg_backend_pid()"))
        await stack.book(db, message)

    async def scene() -> None:
        for number in range(6):
            sent.append(f"a{number}")
            topic.send_ids(sent[-1])
            await stack.until(lambda: ledger() == sent)

    sent: list[str] = []
    pids: set[int] = set()
    with started("django") as stack, patch("sequential_inbox._kafka.backlog.IDLE_SECONDS", 0.001):
        topic.consume_while(stack, stack.consumer("billing", handle, concurrency=4), scene)
    assert len(pids) <= 2  # one, unless a message has arrived before the last one's task has ended


@mark.parametrize("name", BOTH_STYLES)
def test_a_busy_key_keeps_its_batches_in_a_pool_of_two_with_a_full_queue(name: str, topic: Topic) -> None:
    async def handle(db: Any, message: Message) -> None:
        async with stack.transaction() as second:
            await stack.execute(second, "SELECT 1")
        await stack.book(db, message)

    ids = [f"a{it}" for it in range(30)]
    topic.send_ids(" ".join(ids))
    with (
        started(name, size=2) as stack,
        patch("sequential_inbox._kafka.reader.poll_size", return_value=10),
        patch("sequential_inbox._kafka.bounds.MOST_UNFINISHED", 10),
    ):
        consumer = stack.consumer("billing", handle, concurrency=16, batch_size=10)
        topic.consume_while(stack, consumer, lambda: stack.until(lambda: len(ledger()) == 30))
    assert (ledger(), topic.committed()) == (ids, 30) and transactions() < 20


@mark.parametrize("reason", ["test_pool", "serializable", "override"])
def test_some_consumers_still_get_whole_polls(reason: str, topic: Topic) -> None:
    topic.send_ids("a1 b1")
    with started("pool", size=4) as stack:
        options = {"test_pool": reason == "test_pool", "isolation": reason if reason == "serializable" else None}
        if reason == "override":
            base = stack.consumer_class
            stack.consumer_class = type("Tenant", (base,), {"process_batch": lambda *it: base.process_batch(*it)})
        consumer = stack.consumer("billing", stack.book, concurrency=2, **options)
        scheduler = consumer._parts.scheduler
        with patch.object(scheduler, "process_batch", wraps=scheduler.process_batch) as process_batch:
            topic.consume_while(stack, consumer, lambda: stack.until(lambda: len(ledger()) == 2))
    assert [it.id for call in process_batch.call_args_list for it in call.args[0]] == ["a1", "b1"]


def test_with_gevent_the_loop_finishes_each_poll(topic: Topic) -> None:
    """A wait for the next record would block all greenlets, and with them the running handlers."""
    program = f"""if True:
        import gevent.monkey
        gevent.monkey.patch_all()
        import psycopg_pool, threading
        from sequential_inbox import Consumer, kafka
        def handle(db, message):
            db.execute("INSERT INTO ledger (message_id) VALUES (%s)", [message.id])
            stop.set()
        (pool := psycopg_pool.ConnectionPool(open=True)).wait()
        consumer, stop = Consumer(pool, "billing", handle, concurrency=2), threading.Event()
        kafka.consume(consumer, {topic.config}, ["{topic.name}"], stop=stop)"""
    topic.send_ids("a1 a2 a3")
    subprocess.run([sys.executable, "-c", program], check=True, timeout=PATIENCE)
    # A loop that reads on would have started no message after the stop.
    assert (ledger(), topic.committed()) == (["a1", "a2", "a3"], 3)


@mark.parametrize("name", BOTH_STYLES)
def test_a_refusal_beside_a_slow_handler_is_no_outage(name: str, topic: Topic, caplog: LogCaptureFixture) -> None:
    def checkout(*_: object) -> None:
        if full.is_set():
            refusals.append(None)
            raise ConnectionRefusedError

    async def handle(db: Any, message: Message) -> None:
        if message.id == "a1":
            full.set()
            topic.send_ids("b1")
            await stack.until(lambda: len(refusals) >= 10)
            full.clear()
            await stack.until(ledger)
        await stack.book(db, message)

    full = threading.Event()
    refusals: list[None] = []
    topic.send_ids("a1")
    with started(name, size=4) as stack:
        event.listen(getattr(stack.source, "sync_engine", stack.source), "checkout", checkout)
        consumer = stack.consumer("billing", handle, concurrency=2)
        topic.consume_while(stack, consumer, lambda: stack.until(lambda: len(ledger()) == 2))
    assert ledger() == ["b1", "a1"] and "will be repeated" not in caplog.text


def test_a_list_that_meets_a_lock_is_tried_only_twice(topic: Topic, caplog: LogCaptureFixture) -> None:
    """Another member of the group is still in the transaction of the list's last message."""

    async def handle(db: Any, given: list[Message]) -> None:
        for it in given:
            await stack.book(db, it)

    async def scene() -> None:
        await stack.until(lambda: len(ledger()) == 5)
        other.rollback()

    caplog.set_level(logging.INFO, "sequential_inbox")
    topic.send_ids("a1 b1 c1 d1 e1 f1")
    with (
        started("psycopg2", size=4, connect_args={"options": "-c lock_timeout=100"}) as stack,
        closing(psycopg2.connect("")) as other,
    ):
        take = "SELECT inbox.inbox_take(consumer => 'billing', id => 'f1', context => 'f', type => %s, payload => ''::bytea)"
        other.cursor().execute(take, [topic.name])
        topic.consume_while(stack, stack.bulk_consumer("billing", handle, concurrency=2), scene)
    assert caplog.text.count("is rolled back after 55P03") == 2


@mark.parametrize("name", BOTH_STYLES)
def test_the_lists_of_a_backlog_grow_only_to_half_of_the_timeout(name: str, topic: Topic) -> None:
    """By the test's clock, the handler finishes four messages a second."""

    async def handle(db: Any, given: list[Message]) -> None:
        lengths.append(len(given))

    lengths: list[int] = []
    topic.send_ids(" ".join(f"a{it}" for it in range(500)))
    with started(name, size=6) as stack, patch("time.perf_counter", lambda: sum(lengths) / 4):
        consumer = stack.bulk_consumer("billing", handle, concurrency=5, timeout=timedelta(seconds=75))
        topic.consume_while(stack, consumer, lambda: stack.until(lambda: sum(lengths) >= 500))
    assert (lengths, topic.committed()) == ([100, 150, 150, 100], 500)


@mark.parametrize("name", BOTH_STYLES)
def test_an_exit_in_a_batch_is_recorded_and_ends_the_call(name: str, topic: Topic) -> None:
    async def handle(db: Any, message: Message) -> None:
        if message.id == "a3":
            raise SystemExit
        await stack.book(db, message)

    topic.send_ids("a1 a2 a3 a4")
    with started(name, size=4) as stack, raises(SystemExit):
        consumer = stack.consumer("billing", handle, concurrency=2, batch_size=10, backoff=NEVER)
        stack.run(consume(consumer, topic.config, [topic.name], stop=topic.stop))
    assert (ledger(), stored(), topic.committed()) == (["a1", "a2"], ["a3"], 2)


@mark.parametrize("name", BOTH_STYLES)
def test_an_error_of_one_message_holds_back_only_its_key(name: str, topic: Topic, caplog: LogCaptureFixture) -> None:
    async def deliver(job: Any) -> Any:
        if job.message.id == "a1" and "b2" not in ledger():
            raise error
        return await Processor.deliver(consumer._parts.processor, job)

    error = RuntimeError("secret")
    topic.send_ids("a1 a2 b1 b2")
    with started(name, size=4) as stack:
        consumer = stack.consumer("billing", stack.book, concurrency=2)
        with patch.object(consumer._parts.processor, "deliver", deliver):
            topic.consume_while(stack, consumer, lambda: stack.until(lambda: len(ledger()) == 4))
    assert (ledger(), topic.committed()) == (["b1", "b2", "a1", "a2"], 4)
    assert "the records will be repeated after RuntimeError" in caplog.text and "secret" not in caplog.text
