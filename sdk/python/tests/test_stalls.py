"""kafka.consume() never stands still without a word, and bad records hold back no other key (K1)."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any
from unittest.mock import patch

from pytest import LogCaptureFixture, fixture, mark, raises
from sequential_inbox import Message

from stacks import started
from support import execute, ledger, stored
from topics import BOTH_STYLES, Topic


@fixture
def topic() -> Topic:
    """The loop pauses after errors as long as usual, because that is how they could starve other records."""
    return Topic()


@contextmanager
def refusing(sqlstate: str) -> Iterator[None]:
    """A message whose id ends with "!" fails, and the inbox raises instead of storing it."""
    execute(f"""CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE SQLSTATE '{sqlstate}'; END $$;
        CREATE TRIGGER refuse BEFORE INSERT ON ledger FOR EACH ROW WHEN (NEW.message_id LIKE '%!') EXECUTE FUNCTION refuse();
        CREATE TRIGGER refuse BEFORE INSERT ON inbox.sequenced_message FOR EACH ROW EXECUTE FUNCTION refuse()""")
    try:
        yield
    finally:
        execute("DROP FUNCTION refuse CASCADE")


@mark.parametrize(("name", "sqlstate", "refused"), [("psycopg2", "22023", "x! y! z!"), ("asyncpg", "42501", "x! y!")])
def test_refused_records_are_named_and_hold_back_no_other_key(
    name: str, sqlstate: str, refused: str, topic: Topic, caplog: LogCaptureFixture
) -> None:
    """There are at least as many as tasks. Only the class 22 tells the loop that an error is no outage."""

    async def scene() -> None:
        await stack.until(lambda: "will be repeated" in caplog.text)
        topic.send_ids("a1 b1 a2 c1", partition=1)
        await stack.until(lambda: len(ledger()) == 4)
        await stack.until(lambda: all(f"{topic.name}-0@{it})" in caplog.text for it in range(len(refused.split()))))

    topic.send_ids(refused)
    with refusing(sqlstate), started(name, size=4) as stack:
        topic.consume_while(stack, stack.consumer("billing", stack.book, concurrency=2), scene)
    assert (topic.committed(0), topic.committed(1)) == (0, 4)


@mark.parametrize("name", BOTH_STYLES)
def test_a_loop_that_finishes_each_poll_names_a_refused_record(name: str, topic: Topic, caplog: LogCaptureFixture) -> None:
    topic.send_ids("a1 x! b1")
    with refusing("22023"), started(name, size=2) as stack:
        consumer = stack.consumer("billing", stack.book)
        topic.consume_while(stack, consumer, lambda: stack.until(lambda: "will be repeated" in caplog.text))
    assert f"(at the record {topic.name}-0@1)" in caplog.text and ledger() == ["a1"]


@mark.parametrize("missing", [None, ""])
def test_a_record_without_an_id_does_not_wait_for_another(missing: str | None, topic: Topic) -> None:
    async def handle(db: Any, message: Message) -> None:
        if message.id == "a1":
            await stack.until(lambda: len(stored()) == 2 and ledger())
        await stack.book(db, message)

    topic.send_together([("a1", b"a"), (missing, b"a"), (missing, b"c"), (missing, None), ("b1", b"b")])
    with started("psycopg2", size=4) as stack:
        consumer = stack.consumer("billing", handle, concurrency=2)
        topic.consume_while(stack, consumer, lambda: stack.until(lambda: len(ledger()) == 2))
    assert ledger() == ["b1", "a1"]


@mark.parametrize("name", BOTH_STYLES)
def test_one_warning_names_the_bound_and_the_oldest_record(name: str, topic: Topic, caplog: LogCaptureFixture) -> None:
    async def handle(db: Any, message: Message) -> None:
        if message.id == "a0":
            await stack.until(topic.stop.is_set)

    async def scene() -> None:
        await stack.until(lambda: warning in caplog.text)
        with patch.object(consumer, "_poll", wraps=consumer._poll) as poll:  # three of the workers' polls outlast a lease
            await stack.until(lambda: poll.call_count >= 3)

    warning = "reading has stopped at the bound of 5,000 unfinished records, and no message has finished for a lease"
    warning += f": the oldest record is {topic.name}-0@1\n"
    lease = timedelta(milliseconds=200)
    topic.send_ids("b1 " + " ".join(f"a{it}" for it in range(5000)))
    with started(name, size=4) as stack:
        consumer = stack.consumer("billing", handle, concurrency=2, lease=lease, poll_interval=lease)
        topic.consume_while(stack, consumer, scene)
    assert caplog.text.count(warning) == 1


def test_headers_that_are_a_list_do_not_hide_the_error() -> None:
    """The client looks into the headers for the record's name."""
    headers: Any = [["kafka_record", "orders-0@0"]]
    with started("psycopg2", size=2) as stack, raises(Exception, match="missing"):
        stack.consumer("billing", stack.book, schema="missing").process(Message("a", headers=headers))
