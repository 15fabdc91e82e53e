"""kafka.consume() on the cluster that is built into librdkafka. tests/kafka has the rules that all languages share."""

import asyncio
import json
import os
import signal
import socket
import struct
import subprocess
import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from typing import Any
from unittest.mock import patch

import confluent_kafka
import psycopg2
from pytest import LogCaptureFixture, fixture, mark, raises
from sequential_inbox import Message, Permanent, Postpone, bulk
from sequential_inbox._kafka.identify import identified
from sequential_inbox._kafka.reader import poll_size
from sequential_inbox._styles.threads import finish
from sequential_inbox.kafka import consume

from stacks import NAMES, settled, started
from support import NEVER, execute, ledger, sessions, stored, until, value
from topics import BOTH_STYLES, SENT_AT, Topic

RECORD = Message("id", "key", b"{}", type="topic", message_key=b"key", headers={"kafka_record": "topic-0@0"})


@fixture
def topic() -> Iterator[Topic]:
    with patch("sequential_inbox._kafka.repeats.REPEAT_SECONDS", 0.01):
        yield Topic()


@mark.parametrize("name", NAMES)
def test_each_consumer_reads_records_and_runs_its_workers(name: str, topic: Topic) -> None:
    async def handle(db: Any, message: Message) -> None:
        await stack.book(db, message)
        assert (message.id, message.attempts) != ("a", 0)
        seen.append((message.id, message.context, message.type, message.payload, message.headers))

    seen: list[object] = []
    topic.send("a", headers=[("id", "copied"), ("kafka_timestamp", "copied")])
    topic.send("b", payload=None)
    topic.send("a")
    topic.send("c", key=b"")
    with started(name, size=4) as stack:
        consumer = stack.consumer("billing", handle, concurrency=2, backoff=timedelta(0))
        topic.consume_while(stack, consumer, lambda: stack.until(lambda: len(ledger()) == 3))
    assert [it for it in ledger() if it != "c"] == ["a", "b"] and topic.committed() == 4
    assert sorted(seen, key=str) == [
        (id, context, topic.name, payload, {"id": id, "kafka_record": f"{topic.name}-0@{offset}", "kafka_timestamp": str(SENT_AT)})
        for id, context, payload, offset in [("a", "key", b"{}", 0), ("b", "key", None, 1), ("c", None, b"{}", 3)]
    ]


@mark.parametrize("name", BOTH_STYLES)
def test_bad_content_is_a_dead_letter_and_other_errors_repeat(name: str, topic: Topic, caplog: LogCaptureFixture) -> None:
    async def identify(message: Message) -> Message:
        if errors:
            raise errors.pop()
        return replace(message, id=json.loads(message.payload or b"")["id"])

    async def process_batch(messages: list[Message]) -> None:
        if outages:
            raise outages.pop()
        await settled(type(consumer).process_batch(consumer, messages))

    errors, outages = [ConnectionError("secret"), Postpone(0)], [OSError("secret")]
    for key, payload in (b"a", b'{"id": "a"}'), (b"b", b"<order/>"), (b"c", b'{"id": 7}'):
        topic.send(None, key, payload)
    with started(name, size=2) as stack:
        consumer = stack.consumer("billing", stack.book)
        consumer.process_batch = process_batch if stack.runner else lambda it: finish(process_batch(it))
        given = identify if stack.runner else lambda it: finish(identify(it))
        topic.consume_while(stack, consumer, lambda: stack.until(lambda: len(ledger()) == 2), identify=given)
    assert (ledger(), topic.committed(), value("SELECT count(*) FROM inbox.inbox_dead_letters")) == (["a", "7"], 3, 1)
    assert execute("SELECT convert_from(payload, 'UTF8'), headers - 'kafka_timestamp' FROM inbox.sequenced_message") == [
        ("<order/>", {"id": None, "kafka_record": f"{topic.name}-0@1", "identity_error": "JSONDecodeError"})
    ]
    assert caplog.text.count("will be repeated") == 3 and "secret" not in caplog.text


@mark.parametrize("blocks_event_loop", [False, True])
def test_an_identify_that_hangs_is_reported(blocks_event_loop: bool, topic: Topic, caplog: LogCaptureFixture) -> None:
    def hang(message: Message) -> Message:
        until(lambda: f"identify for the record {topic.name}-0@0 has outlived the lease" in caplog.text)
        probes.append(consumer.is_alive())
        return message

    async def scene() -> None:
        await stack.until(ledger)
        probes.append(consumer.is_alive())

    probes: list[bool] = []
    topic.send("a")
    with started("asyncpg", size=2) as stack:
        consumer = stack.consumer("billing", stack.book, lease=timedelta(seconds=1))
        topic.consume_while(stack, consumer, scene, identify=hang if blocks_event_loop else lambda it: asyncio.to_thread(hang, it))
    assert probes == [False, True]


def test_a_header_that_confluent_kafka_cannot_read_holds_back_only_its_key(topic: Topic) -> None:
    for _ in range(20):  # so that the interpreter has optimized the code that reads them
        topic.send("a")
    topic.send_header(b"\xff")
    topic.send("waits")
    topic.send("b", key=b"other")
    with started("psycopg2", size=2) as stack:
        topic.consume_while(stack, stack.consumer("billing", stack.book), lambda: stack.until(lambda: "b" in ledger()))
    assert (ledger(), topic.committed(), value("SELECT count(*) FROM inbox.inbox_dead_letters")) == (["a", "b"], 23, 1)
    assert value("SELECT max(headers ->> 'identity_error') FROM inbox.sequenced_message") == "SystemError"  # at the call itself


def test_headers_that_are_a_list_do_not_hide_the_error() -> None:
    """The client looks into the headers for the record's name."""
    headers: Any = [["kafka_record", "orders-0@0"]]
    with started("psycopg2", size=2) as stack, raises(Exception, match="missing"):
        stack.consumer("billing", stack.book, schema="missing").process(Message("a", headers=headers))


@mark.parametrize(("name", "concurrency"), [("django", 2), ("psycopg2", 1), ("asyncpg", 2)])
def test_the_shutdown_timeout_cancels_a_poll(name: str, concurrency: int, topic: Topic) -> None:
    async def handle(db: Any, message: Message) -> None:
        await stack.book(db, message)
        await stack.execute(db, f"SELECT pg_sleep({0 if message.id == 'first' else 3600})")

    async def scene() -> None:
        await stack.until(ledger)
        topic.send("hangs")
        await stack.until(lambda: sessions("wait_event = 'PgSleep'"))

    topic.send("first")
    with started(name, size=4) as stack:
        consumer = stack.consumer("billing", handle, concurrency=concurrency, shutdown_timeout=timedelta(0))
        topic.consume_while(stack, consumer, scene)
        until(lambda: not sessions("wait_event = 'PgSleep'"))
    assert (ledger(), stored(), topic.committed()) == (["first"], [], 1)


def test_a_cancelled_task_finishes_its_poll(topic: Topic) -> None:
    async def handle(db: Any, message: Message) -> None:
        tasks[0].cancel()
        await stack.book(db, message)

    async def main() -> None:
        consumer = stack.consumer("billing", handle, shutdown_timeout=NEVER)
        tasks.append(asyncio.create_task(consume(consumer, topic.config, [topic.name], stop=asyncio.Event())))
        with raises(asyncio.CancelledError):
            await tasks[0]

    tasks: list[asyncio.Task[None]] = []
    topic.send("a")
    with started("asyncpg", size=2) as stack:
        stack.run(main())
    assert (ledger(), topic.committed()) == (["a"], 1)


def test_a_cancelled_job_names_what_it_leaves(topic: Topic, caplog: LogCaptureFixture) -> None:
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
    lines = [(it.levelname, it.message) for it in caplog.records if "to Kafka" in it.message]
    assert lines == [("WARNING", "billing: finish_on_stop could not finish all records, and leaves some to Kafka: 1")]


def test_a_signal_lets_the_poll_finish(topic: Topic) -> None:
    async def handle(db: Any, message: Message) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        await stack.book(db, message)

    topic.send("a")
    with started("psycopg2", size=2) as stack:
        consume(stack.consumer("billing", handle), topic.config, [topic.name])
    assert (ledger(), topic.committed(), signal.getsignal(signal.SIGTERM)) == (["a"], 1, signal.SIG_DFL)


@mark.parametrize(("setting", "refused", "accepted"), [
    ("enable.auto.offset.store", [True, "TRUE", "t", 1], [False, "0"]),
    ("isolation.level", ["read_uncommitted", " Read_Uncommitted"], ["read_committed"]),
    ("enable.auto.commit", [False, "false", "F", 0], [True, "t"]),
    ("auto.commit.interval.ms", [0, "0", " -00", "0x0", 0.5, "0ms", "08"], [100, "010", "0x10", "0x0a"]),
])
def test_settings_that_would_lose_messages_are_refused(setting: str, refused: list[object], accepted: list[object]) -> None:
    with started("django") as stack:
        consumer = stack.consumer("billing", stack.book)
        for config in [{setting: it} for it in refused] + [{"default.topic.config": {setting: refused[0]}}]:
            with raises(ValueError, match=f"remove the Kafka setting {setting}: "):
                consume(consumer, config, ["orders"])
        for it in accepted:
            with raises(ValueError, match="group.id must be set"):
                consume(consumer, {setting: it, "test.mock.num.brokers": 1}, ["orders"])


def test_a_broker_that_closes_each_connection_is_named_with_advice(topic: Topic, caplog: LogCaptureFixture) -> None:
    """A broker does that if the client lacks TLS or a login. The application's own error_cb still gets each error."""

    def refuse() -> None:
        with suppress(OSError):
            while True:
                listener.accept()[0].close()

    def outages() -> int:
        return sum(it.code() == confluent_kafka.KafkaError._ALL_BROKERS_DOWN for it in errors)

    errors: list[Any] = []
    with socket.create_server(("127.0.0.1", 0)) as listener, started("psycopg2", size=2) as stack:
        threading.Thread(target=refuse, daemon=True).start()
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        topic.config |= {"bootstrap.servers": address, "error_cb": errors.append}
        topic.consume_while(stack, stack.consumer("billing", stack.book), lambda: stack.until(lambda: outages() >= 2))
        listener.shutdown(socket.SHUT_RDWR)
    assert caplog.text.count(f"check that {address} is running and reachable, and whether it needs TLS") == 1


@mark.parametrize("name", ["sasl.jaas.config", "ssl.truststore.password", "sasl.pasword", "ssl.key.pem", "error_cb"])
def test_a_refused_setting_is_not_quoted(name: str, topic: Topic) -> None:
    config = topic.config | {"security.protocol": "ssl", name: topic.name}
    with started("django") as stack, raises((confluent_kafka.KafkaException, TypeError)) as refusal:
        consume(stack.consumer("billing", stack.book), config, ["orders"])
    assert topic.name not in "".join(traceback.format_exception(refusal.value))


def test_wrong_arguments_are_refused() -> None:
    with started("django") as stack:
        consumer = stack.consumer("billing", stack.book)
        arguments: Any
        identify: Any
        for arguments, identify, reason in [
            ((None, {}, ["orders"]), None, "consumer must be"),
            ((consumer, {}, "orders"), None, "a list of names"),
            ((consumer, {}, []), None, "must not be empty"),
            ((consumer, {}, ["orders"]), None, "must name a broker"),
            ((consumer, {"bootstrap.servers": None, "metadata.broker.list": " "}, ["orders"]), None, "must name a broker"),
            ((consumer, {}, ["orders"]), "id", "must be a function"),
            ((consumer, {}, ["orders"]), settled, "needs an AsyncConsumer"),
        ]:
            with raises((TypeError, ValueError), match=reason):
                consume(*arguments, identify=identify)


def test_only_the_call_needs_the_library() -> None:
    program = "import sys; sys.modules['confluent_kafka'] = None; import sequential_inbox.django"
    program += "; print(1); import sequential_inbox.kafka"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert result.stdout == "1\n" and "needs confluent-kafka: install that" in result.stderr


def test_the_size_of_a_poll_follows_the_options() -> None:
    with started("django") as stack:
        options = [(1, 200), (10, 4), (20, 16), (50, 16), (800, 4), (200, 1)]
        consumers = [stack.consumer("plain", stack.book, batch_size=size, concurrency=tasks) for size, tasks in options]
        consumers += [replace(consumers[2], handle=bulk(print), batch_size=size) for size in (50, 500)]
        assert [poll_size(it) for it in consumers] == [100, 100, 320, 500, 800, 200, 100, 500]


def test_only_the_identity_of_the_result_counts() -> None:
    def identify(message: Any) -> Message:
        message.headers.clear()
        return Message(b"\xff", None, b"other", type="placed", position=3)

    expected = replace(RECORD, id=r"\xff", context=None, type="placed", position=3)
    assert finish(identified("billing", RECORD, identify, False, logged=set())) == expected
    assert RECORD.headers


def fail(error: Exception, cause: Exception | None = None, context: Exception | None = None) -> Any:
    error.__cause__, error.__context__ = cause, context
    raise error


@mark.parametrize(("identify", "kind"), [
    (lambda _: fail(Permanent("secret"), OSError()), "Permanent"),
    (lambda _: fail(RuntimeError(), ValueError()), "RuntimeError"),
    (lambda _: json.loads("[" * 100_000), "RecursionError"),
    (lambda it: json.loads(it.payload)["id"], "KeyError"),
    (lambda it: struct.unpack(">q", it.payload), "error"),
    (lambda it: replace(it, id=1.5), "TypeError"),
    (lambda it: replace(it, context={}), "TypeError"),
    (lambda it: replace(it, type=1), "TypeError"),
    (lambda it: replace(it, position="1"), "TypeError"),
])
def test_bad_content_takes_the_identity_away(identify: Any, kind: str) -> None:
    result = finish(identified("billing", RECORD, identify, False, logged=set()))
    headers = dict(result.headers or {})
    assert kind in headers.pop("identity_error_text") and headers == {"kafka_record": "topic-0@0", "identity_error": kind}
    expected = replace(RECORD, context=None, type=None) if kind == "Permanent" else RECORD
    assert result == replace(expected, id=None, headers=result.headers)


@mark.parametrize(("identify", "kind"), [
    (lambda _: fail(RuntimeError()), RuntimeError),
    (lambda _: fail(RuntimeError(), context=KeyError()), RuntimeError),
    (lambda _: fail(Postpone(1), ValueError()), Postpone),
    (lambda _: fail(ValueError(), TimeoutError()), ValueError),
    (lambda _: fail(ValueError(), context=ConnectionRefusedError()), ValueError),
    (lambda _: fail(ValueError(), psycopg2.OperationalError()), ValueError),
    (lambda it: setattr(it, "id", "a"), AttributeError),
    (lambda _: None, TypeError),
])
def test_no_other_error_makes_a_dead_letter(identify: Any, kind: type[Exception]) -> None:
    with raises(kind):
        finish(identified("billing", RECORD, identify, False, logged=set()))
