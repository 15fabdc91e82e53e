"""What kafka.consume() does at its stop with the records that it has read (K1). An id's first letter is its Kafka key."""

import asyncio
import logging
from collections.abc import Iterator
from datetime import timedelta
from typing import Any
from unittest.mock import patch

from pytest import LogCaptureFixture, fixture, mark, raises
from sequential_inbox import Message
from sequential_inbox.kafka import consume

from stacks import started
from support import ledger, sessions, stored, until
from topics import BOTH_STYLES, Topic

UNFINISHED = "billing: finish_on_stop could not finish all records, and leaves some to Kafka: "


@fixture
def topic() -> Iterator[Topic]:
    with patch("sequential_inbox._kafka.reader.REPEAT_SECONDS", 0.01):
        yield Topic()


def lines_about_the_rest(caplog: LogCaptureFixture) -> list[tuple[str, str]]:
    return [(it.levelname, it.message) for it in caplog.records if "to Kafka" in it.message]


@mark.parametrize("name", BOTH_STYLES)
def test_the_default_stop_logs_how_many_records_it_leaves(name: str, topic: Topic, caplog: LogCaptureFixture) -> None:
    async def handle(db: Any, message: Message) -> None:
        begun.append(message.id)
        if message.id == "a1":
            await stack.until(topic.stop.is_set)
        await stack.book(db, message)

    begun: list[str | None] = []
    caplog.set_level(logging.INFO, "sequential_inbox")
    topic.send_ids("a1 a2 a3 b1")
    with started(name, size=4) as stack:
        consumer = stack.consumer("billing", handle, concurrency=2)
        topic.consume_while(stack, consumer, lambda: stack.until(lambda: "a1" in begun and ledger()))
    assert (ledger(), topic.committed()) == (["b1", "a1"], 1)
    assert lines_about_the_rest(caplog) == [("INFO", "billing: records that were read but not finished are left to Kafka: 2")]


@mark.parametrize("name", BOTH_STYLES)
def test_a_job_that_stops_at_its_last_record_finishes_all(name: str, topic: Topic, caplog: LogCaptureFixture) -> None:
    async def handle(db: Any, message: Message) -> None:
        if message.id == "a1":
            await stack.until(topic.stop.is_set)
        await stack.book(db, message)

    topic.send_ids("a1 a2 a3 last")
    with started(name, size=4) as stack:
        consumer = stack.consumer("billing", handle, concurrency=2)
        topic.consume_while(stack, consumer, lambda: stack.until(ledger), finish_on_stop=True)
    assert (ledger(), topic.committed(), lines_about_the_rest(caplog)) == (["last", "a1", "a2", "a3"], 4, [])


@mark.parametrize(("name", "concurrency"), [("psycopg2", 1), ("psycopg2", 2), ("asyncpg", 2)])
def test_it_identifies_the_rest_of_its_poll_and_reads_no_more(name: str, concurrency: int, topic: Topic) -> None:
    """`identify` fails until the workers have ended, which shows that the loop has noticed the stop."""

    def identify(message: Message) -> Message:
        if message.id == "a2" and (consumer.is_alive() or not topic.stop.is_set()):
            raise ConnectionError
        return message

    async def scene() -> None:
        await stack.until(lambda: ledger() and consumer.is_alive())
        topic.send_ids("a4")

    topic.send_ids("a1 a2 a3")
    with started(name, size=4) as stack:
        consumer = stack.consumer("billing", stack.book, concurrency=concurrency)
        topic.consume_while(stack, consumer, scene, identify=identify, finish_on_stop=True)
    assert (ledger(), topic.committed()) == (["a1", "a2", "a3"], 3)


@mark.parametrize("name", BOTH_STYLES)
def test_the_shutdown_timeout_ends_it_with_a_warning(name: str, topic: Topic, caplog: LogCaptureFixture) -> None:
    async def handle(db: Any, message: Message) -> None:
        await stack.execute(db, "SELECT pg_sleep(3600)")

    def is_sleeping() -> bool:
        return bool(sessions("wait_event = 'PgSleep'"))

    topic.send_ids("a1 a2")
    with started(name, size=4) as stack:
        consumer = stack.consumer("billing", handle, concurrency=2, shutdown_timeout=timedelta(milliseconds=100))
        topic.consume_while(stack, consumer, lambda: stack.until(is_sleeping), finish_on_stop=True)
        until(lambda: not is_sleeping())
    assert (stored(), topic.committed(), lines_about_the_rest(caplog)) == ([], 0, [("WARNING", f"{UNFINISHED}2")])


@mark.parametrize("name", BOTH_STYLES)
def test_after_an_error_only_the_running_handlers_finish(name: str, topic: Topic, caplog: LogCaptureFixture) -> None:
    """The workers fail while the first handler runs. Their event is set once the loop knows that."""

    async def work(_: int, stop: Any) -> None:
        await stack.until(lambda: begun)
        stops.append(stop)
        raise RuntimeError("the workers have failed")

    async def handle(db: Any, message: Message) -> None:
        begun.append(message.id)
        await stack.until(lambda: stops and stops[0].is_set())
        await stack.book(db, message)

    begun: list[str | None] = []
    stops: list[Any] = []
    topic.send_ids("a1 a2 a3")
    with started(name, size=4) as stack, raises(RuntimeError, match="the workers have failed"):
        consumer = stack.consumer("billing", handle, concurrency=2)
        consumer.work = stack.adapt(work)
        stack.run(consume(consumer, topic.config, [topic.name], stop=topic.stop, finish_on_stop=True))
    assert (ledger(), topic.committed(), lines_about_the_rest(caplog)) == (["a1"], 1, [("WARNING", f"{UNFINISHED}2")])


def test_a_cancelled_task_names_what_it_leaves_too(topic: Topic, caplog: LogCaptureFixture) -> None:
    async def handle(db: Any, message: Message) -> None:
        tasks[0].cancel()
        await asyncio.Event().wait()

    async def main() -> None:
        consumer = stack.consumer("billing", handle, concurrency=2, shutdown_timeout=timedelta(0))
        call = consume(consumer, topic.config, [topic.name], stop=asyncio.Event(), finish_on_stop=True)
        tasks.append(asyncio.create_task(call))
        with raises(asyncio.CancelledError):
            await tasks[0]

    tasks: list[asyncio.Task[None]] = []
    topic.send_ids("a1")
    with started("asyncpg", size=4) as stack:
        stack.run(main())
    assert lines_about_the_rest(caplog) == [("WARNING", UNFINISHED + "1")]
