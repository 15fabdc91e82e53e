"""What the Kafka loop does with records that it cannot simply run. An id's first letter is its Kafka key."""

import logging
import re
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import replace
from datetime import timedelta
from typing import Any
from unittest.mock import Mock, patch

from confluent_kafka import OFFSET_BEGINNING, KafkaException
from django.db import connection
from pytest import CaptureFixture, LogCaptureFixture, fixture, mark, raises
from sequential_inbox import Message
from sequential_inbox._kafka.group import Group
from sequential_inbox._kafka.library import LibraryLog, check_library
from sequential_inbox._kafka.membership import Membership
from sequential_inbox._kafka.offsets import Offsets
from sequential_inbox.kafka import consume

from stacks import NAMES, started
from support import execute, ledger, stored, value
from topics import BOTH_STYLES, SENT_AT, Topic

KEY = "orders", 0
LINE = "%s [%s] %s", "FACILITY", "client"  # what confluent-kafka passes before the text

tenant: ContextVar[str | None] = ContextVar("tenant", default=None)


@fixture
def topic() -> Iterator[Topic]:
    with patch("sequential_inbox._inbox.calls.BATCH_LIMITS", "'0'"):  # a busy machine would meet them
        yield Topic()


def test_identify_can_find_the_id_of_a_record_whose_headers_are_unreadable(topic: Topic) -> None:
    topic.send_header(b"\xff")
    with started("psycopg2", size=2) as stack:
        consumer = stack.consumer("billing", stack.book)
        topic.consume_while(stack, consumer, lambda: stack.until(ledger), identify=lambda it: replace(it, id=it.message_key))
    assert ledger() == ["key"]


@mark.parametrize("name", BOTH_STYLES)
@mark.parametrize(("way", "concurrency"), [("single", 1), ("single", 2), ("batch", 1), ("list", 2)])
def test_a_variable_of_identify_reaches_no_other_record(name: str, way: str, concurrency: int, topic: Topic) -> None:
    """The record c1 sets no variable, and e1 is retried."""

    def identify(message: Message) -> Message:
        if message.id != "c1":
            tenant.set(message.id)
        return message

    async def handle(db: Any, message: Message) -> None:
        assert message.id != "e1" or message.attempts
        seen[message.id] = tenant.get()
        await stack.book(db, message)

    async def handle_list(db: Any, given: list[Message]) -> None:
        for it in given:
            await handle(db, it)

    seen: dict[str | None, str | None] = {}
    topic.send_ids("a1 b1 c1 d1 e1")
    options = {"concurrency": concurrency, "backoff": timedelta(0), "batch_size": 1 if way == "single" else 5}
    with started(name, size=4) as stack:
        consumer = stack.consumer("billing", handle, **options)
        if way == "list":
            consumer = stack.bulk_consumer("billing", handle_list, **options)
        topic.consume_while(stack, consumer, lambda: stack.until(lambda: len(ledger()) == 5), identify=identify)
    assert way == "list" or seen == {"a1": "a1", "b1": "b1", "c1": None, "d1": "d1", "e1": None}
    assert len(seen) == 5 and all(it in (None, id) for id, it in seen.items())


@mark.parametrize("name", NAMES)
def test_each_consumer_notes_its_offset_and_stops_at_a_forgotten_record(name: str, topic: Topic) -> None:
    """Each driver has its own way to send the arrays. The contexts are all NULL."""
    topic.send_together([("a", None), ("b", None)])
    with started(name, size=4) as stack:
        topic.consume_while(stack, stack.consumer("plain", stack.book), lambda: stack.until(lambda: len(ledger()) == 2))
        assert value("SELECT next_offset FROM inbox.inbox_offset_note") == 2
        execute("UPDATE inbox.inbox_offset_note SET is_expired = true, sent_before = '2100-01-01'")
        config, consumer = topic.config | {"group.id": f"{topic.name} 2"}, stack.consumer("plain", stack.book)
        with raises(RuntimeError, match=f"has read the record {topic.name}-0@1 before"):
            stack.run(consume(consumer, config, [topic.name], identify=lambda it: replace(it, id="a" if it.id == "a" else "c")))
    assert ledger() == ["a", "b"]


def count_two_starts(topic: Topic) -> None:
    call = f"inbox.inbox_start_reading('billing', '{topic.name}', reader, '{{{topic.name}-0@0}}', '{{{SENT_AT}}}')"
    execute(f"SELECT FROM unnest(ARRAY['first', 'second']) AS reader, {call}")


@mark.parametrize("name", BOTH_STYLES)
def test_an_override_of_process_batch_also_sees_the_records_of_a_third_start(name: str, topic: Topic) -> None:
    def process_batch(consumer: Any, given: list[Message]) -> Any:
        return base.process_batch(consumer, [replace(it, id=f"our {it.id}", headers=None) for it in given if it.id != "theirs"])

    async def handle(db: Any, message: Message) -> None:
        were_stored.append(message.message_id is not None)
        await stack.book(db, message)

    were_stored: list[bool] = []
    for id in "theirs", "a1":
        topic.send(id)
    count_two_starts(topic)
    with started(name, size=4) as stack:
        base = stack.consumer_class
        stack.consumer_class = type("Filter", (base,), {"process_batch": process_batch})
        topic.consume_while(stack, stack.consumer("billing", handle), lambda: stack.until(ledger))
    assert (ledger(), were_stored) == (["our a1"], [True])


def test_an_override_that_passes_its_messages_on_gets_whole_polls_at_a_third_start(topic: Topic, caplog: LogCaptureFixture) -> None:
    def process_batch(_: Any, given: list[Message]) -> Any:
        sizes.append(len(given))
        return other.process_batch(given)

    sizes: list[int] = []
    topic.send_ids("a1 a2 a3 a4 a5")
    count_two_starts(topic)
    with started("psycopg2", size=4) as stack:
        other = stack.consumer("billing", stack.book)
        stack.consumer_class = type("Router", (stack.consumer_class,), {"process_batch": process_batch})
        topic.consume_while(stack, stack.consumer("billing", stack.book), lambda: stack.until(lambda: len(ledger()) == 5))
    assert max(sizes) > 1 and "the third start" in caplog.text


def test_the_stop_runs_what_waits_behind_the_suspects_but_no_other_backlog(topic: Topic) -> None:
    """No workers run, so the second poll is buffered behind the first."""

    def identify(message: Message) -> Message:
        if message.id == "a4":
            topic.stop.set()
        return message

    async def handle(db: Any, message: Message) -> None:
        if message.id == "a4":
            await stack.execute(db, "SELECT inbox.inbox_put('billing', 'x', 'x', payload_text => '')")
        await stack.book(db, message)

    topic.send_ids("a1 a2 a3 a4")
    count_two_starts(topic)
    with started("psycopg2", size=4) as stack, patch("sequential_inbox._kafka.reader.poll_size", return_value=2):
        stack.consumer_class = type("Idle", (stack.consumer_class,), {"work": lambda _, __, stop: stop.wait()})
        consume(stack.consumer("billing", handle), topic.config, [topic.name], identify=identify, stop=topic.stop)
    assert (ledger(), stored()) == (["a1", "a2", "a3", "a4"], ["x"])


def test_djangos_reader_keeps_no_connection_from_counting_a_start(topic: Topic) -> None:
    def identify(message: Message) -> Message:
        kept.append(connection.connection)
        return message

    async def scene() -> None:
        topic.send_ids("a1")
        await stack.until(ledger)
        topic.send_ids("a2")
        await stack.until(lambda: len(ledger()) == 2)

    kept: list[object] = []
    with started("django") as stack:
        topic.consume_while(stack, stack.consumer("billing", stack.book, concurrency=2), scene, identify=identify)
    assert kept == [None, None]


def test_a_topic_with_a_new_id_is_read_from_its_beginning() -> None:
    """tests/kafka checks on a real broker that librdkafka still writes this line."""
    offsets, kafka, settings = Offsets(), Mock(), {"auto.offset.reset": "earliest"}
    group = Group("billing", offsets, settings)
    library = LibraryLog("billing", settings, group.note_recreated)
    offsets.assign(KEY, None)
    tickets = offsets.read([(KEY, 5, None)])
    library.log(logging.DEBUG, *LINE, f"Topic orders changed id from {'A' * 22} to first")
    assert group.end_poll(kafka) == set()
    library.log(logging.DEBUG, *LINE, "Topic orders changed id from first to second")
    assert group.end_poll(kafka) == {"orders"}
    offsets.finish(tickets)
    assert offsets.due() == {}
    assert (kafka.seek.call_args.args[0].offset, kafka.commit.call_args.kwargs["offsets"][0].offset) == (OFFSET_BEGINNING, 0)


def test_a_library_that_has_changed_is_noticed(topic: Topic, caplog: LogCaptureFixture) -> None:
    with raises(RuntimeError, match="has changed the format of its group metadata"):
        check_library(Mock(consumer_group_metadata=lambda: b"CGMDv3:"))
    topic.send_ids("a1 a2")
    with started("psycopg2", size=2) as stack, patch("sequential_inbox._kafka.library.NEW_ID", re.compile("another line")):
        topic.consume_while(stack, stack.consumer("billing", stack.book), lambda: stack.until(lambda: len(ledger()) == 2))
    assert caplog.text.count("has not logged the id of a topic") == 1


def test_a_member_stays_in_its_group_for_30_seconds_without_a_coordinator() -> None:
    """With group.protocol=consumer, librdkafka itself never gives up."""
    membership, kafka, answers = Membership(), Mock(consumer_group_metadata=lambda: b"CGMDv2:\1\1\1\1"), []
    kafka.committed.side_effect = [[], KafkaException(), KafkaException(), []]
    for now in 0, 29, 31, 32:
        with patch("sequential_inbox._kafka.membership.time", Mock(monotonic=Mock(return_value=now))):
            membership.look(kafka)
            answers.append(membership.is_member())
    assert answers == [True, True, False, True]


@mark.parametrize(("settings", "lines"), [({}, 2), ({"log_level": 4}, 1), ({"debug": "cgrp"}, 3)])
def test_the_application_gets_the_librarys_lines_that_it_wants(
    settings: dict[str, object], lines: int, capsys: CaptureFixture[str]
) -> None:
    logger = Mock()
    for given in settings, settings | {"logger": logger}:
        for level in logging.DEBUG, logging.INFO, logging.WARNING:
            LibraryLog("billing", given, print).log(level, *LINE, "text")
    printed = capsys.readouterr().err.splitlines()
    assert len(printed) == logger.log.call_count == lines and re.fullmatch(r"%4\|[\d.]+\|FACILITY\|client\| text", printed[-1])
