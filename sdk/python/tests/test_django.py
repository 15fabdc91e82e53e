"""sequential_inbox.django, with the ORM."""

import math
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import timedelta
from typing import Any
from unittest.mock import patch

from django.core.cache import caches
from django.db import Error, IntegrityError, connection, connections, models, transaction
from django.db.backends.signals import connection_created
from django.test import override_settings
from pytest import LogCaptureFixture, fixture, mark, raises
from sequential_inbox import Message, bulk
from sequential_inbox import django as inbox
from sequential_inbox._inbox.deadline import watchdog

import stacks  # noqa: F401 # it configures Django
from support import (
    NEVER,
    PATIENCE,
    TIMEOUT,
    check_basics,
    check_values_in_a_batch,
    drain,
    fail_once,
    ledger,
    messages,
    sessions,
    transactions,
    until,
    value,
)


class Entry(models.Model):
    entry: Any = models.AutoField(primary_key=True)
    message_id: Any = models.TextField()

    class Meta:
        app_label = "shop"
        db_table = "ledger"


def book(message: Message) -> None:
    Entry(message_id=message.id).save()


def book_and_fail_once(message: Message) -> None:
    with transaction.atomic():
        book(message)
    fail_once(message)


@mark.parametrize("options", [{}, {"prepare_threshold": 0}, {"server_side_binding": True}])
def test_no_statement_of_psycopg_3_has_a_payload_in_its_text(options: dict[str, object]) -> None:
    """The server logs that text. The handler's own statements are bound as before, and none is prepared for a pooler."""

    def check() -> None:
        assert sessions("query ~ 'inbox_(take|put).*payload_[t]ext'") and not sessions("query ~ 'se[c]ret'")

    connection.close()
    with patch.dict(connection.settings_dict["OPTIONS"], options), closing(connection):
        consumer = inbox.Consumer("plain", lambda _: check())
        consumer.put(Message("put", payload_text="secret"), within=connection)
        check()
        assert consumer.process(Message("m", payload_text="secret")) == "processed"
        with connection.cursor() as cursor:
            cursor.execute("SELECT current_query(), count(*), %s FROM pg_prepared_statements", ["own"])
            query, prepared, _ = cursor.fetchone()
    assert ("'own'" not in query, prepared) == ("server_side_binding" in options, 0)


@mark.parametrize("timeout", [None, NEVER])
def test_duplicate_failure_and_early_message(timeout: timedelta | None) -> None:
    """With a timeout, the handler has a thread of its own, which must share the transaction."""
    consumer = inbox.Consumer("steps", book_and_fail_once, timeout=timeout)
    check_basics(consumer.process, lambda: drain(consumer))


def test_an_abandoned_handler_cannot_reconnect() -> None:
    release, has_ended = threading.Event(), threading.Event()

    def handle(message: Message) -> None:
        with suppress(Error), transaction.atomic():
            release.wait()
        for _ in range(3):
            with suppress(Error):
                book(message)
            connection.close()
        has_ended.set()

    assert inbox.Consumer("plain", handle, timeout=TIMEOUT).process(Message("m")) == "retry"
    release.set()
    assert has_ended.wait(PATIENCE)
    assert inbox.Consumer("plain", book).process(Message("next")) == "processed"
    assert ledger() == ["next"]


def test_workers_give_their_connections_back_to_the_pool() -> None:
    def handle(message: Message) -> None:
        book(message)
        stop.set()

    options = connections.settings["default"]["OPTIONS"]
    connection.close()
    options["pool"] = {"min_size": 1, "max_size": 1}
    try:
        stop = threading.Event()
        consumer = inbox.Consumer("plain", handle)
        for id in "a", "b":
            stop.clear()
            consumer.put(Message(id))
            consumer.work(1, stop)
        assert (ledger(), consumer._parts.processor.pool_size()) == (["a", "b"], 1)
    finally:
        connection.close_pool()  # type: ignore[attr-defined]
        del options["pool"]


@mark.parametrize("timeout", [None, NEVER])
def test_each_thread_keeps_its_own_cache_client(timeout: timedelta | None) -> None:
    def handle(message: Message) -> None:
        seen.append((threading.current_thread(), caches["default"]))
        if len(seen) == 12:
            stop.set()

    local = {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}
    with override_settings(CACHES={"unused": {"BACKEND": "not.installed"}, "default": local}):
        seen, stop = [(threading.current_thread(), caches["default"])], threading.Event()
        consumer = inbox.Consumer("plain", handle, concurrency=2, timeout=timeout)
        for ids in "ab", "cd", "ef":
            consumer.process_batch(messages(ids))
        for it in messages("ghijk"):
            consumer.put(it)
        consumer.work(2, stop)
        assert caches["default"] is seen[0][1]
    threads, clients = zip(*seen, strict=True)
    assert len(set(threads)) == len(set(clients)) == len(set(seen))


def test_nothing_is_acknowledged_that_an_outer_transaction_can_undo() -> None:
    consumer = inbox.Consumer("plain", book)
    with transaction.atomic():
        with raises(RuntimeError, match="durable"):
            consumer.process(Message("m"))
        consumer.put(Message("stored"))
        transaction.set_rollback(True)
    assert value("SELECT array_agg(idempotence_id) FROM inbox.inbox_messages") == ["stored"]
    transaction.set_autocommit(False)
    try:
        with raises(RuntimeError, match="autocommit"):
            consumer.process(Message("m"))
    finally:
        transaction.set_autocommit(True)


def session_of(alias: str) -> Any:
    with connections[alias].cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return cursor.fetchone()[0]


@mark.parametrize(("alias", "second"), [("brief", "processed"), ("checked", "processed"), ("unchecked", "retry")])
def test_a_second_database_is_reconnected_as_in_a_request(alias: str, second: str) -> None:
    pids = []
    consumer = inbox.Consumer("plain", lambda _: pids.append(session_of(alias)))
    assert consumer.process(Message("a")) == "processed"
    value(f"SELECT pg_terminate_backend({pids[0]}, {PATIENCE * 1000})")
    assert [consumer.process(it) for it in messages("bcd")] == [second, "processed", "processed"]
    assert (pids[-1] == pids[-2]) == (alias != "brief")
    connections[alias].close()


@mark.parametrize("option", ["timeout", "shutdown_timeout"])
def test_a_worker_keeps_its_connection_to_a_second_database(option: str) -> None:
    def handle(message: Message) -> None:
        pids.append(session_of("unchecked"))
        if len(pids) == 4:
            stop.set()

    pids: list[int] = []
    options: Any = {option: NEVER}
    consumer, stop = inbox.Consumer("plain", handle, **options), threading.Event()
    for it in messages():
        consumer.put(it)
    threads = set(threading.enumerate())
    consumer.work(1, stop)
    assert len(set(pids)) == 1
    until(lambda: set(threading.enumerate()) <= threads)


@fixture
def opened() -> Iterator[list[Any]]:
    """Keeps each new connection, so that no garbage collection closes it by chance."""

    def keep(connection: Any, **_: object) -> None:
        kept.append(connection.connection)

    kept: list[Any] = []
    connections.close_all()
    connection_created.connect(keep)
    yield kept
    connection_created.disconnect(keep)


@mark.parametrize("timeout", [None, NEVER])
def test_our_threads_leave_no_connection_open(opened: list[Any], timeout: timedelta | None) -> None:
    """Django's test runner closes those of its own thread, and cannot drop its database while another is open."""

    def handle(message: Message) -> None:
        session_of("unchecked")
        if message.id == "stored":
            stop.set()

    consumer, stop = inbox.Consumer("plain", handle, concurrency=2, timeout=timeout), threading.Event()
    assert [consumer.process(Message("m")), *consumer.process_batch(messages())] == ["processed"] * 5
    consumer.put(Message("stored"))
    connections.close_all()
    assert len(opened) > 2 and all(it.closed for it in opened)
    consumer.work(2, stop)
    until(lambda: all(it.closed for it in opened))


def test_an_abandoned_handler_has_its_second_database_to_itself(opened: list[Any]) -> None:
    def handle(message: Message) -> None:
        release.wait()
        pids.append(session_of("unchecked"))

    pids, release = [session_of("unchecked")], threading.Event()
    assert inbox.Consumer("plain", handle, timeout=TIMEOUT).process(Message("m")) == "retry"
    release.set()
    until(lambda: opened[0].closed)
    assert pids[0] == pids[1] != session_of("unchecked")


def test_a_connection_that_the_caller_has_opened_stays_open() -> None:
    pid = session_of("brief")
    assert inbox.Consumer("plain", lambda _: session_of("brief")).process(Message("m")) == "processed"
    assert session_of("brief") == pid
    connections["brief"].close()


def test_values_in_a_batch_are_stored_as_by_process() -> None:
    check_values_in_a_batch(lambda: inbox.Consumer("steps", book, batch_size=4))


@mark.parametrize("timeout", [None, NEVER])
def test_each_message_of_a_batch_has_its_own_savepoints_and_callbacks(timeout: timedelta | None) -> None:
    called = []

    def callback(message: Message) -> None:
        called.append((message.id, len(ledger())))
        if message.id == "b":
            raise ValueError

    def handle(message: Message) -> None:
        book(message)
        with suppress(IntegrityError), transaction.atomic():
            transaction.on_commit(lambda: called.append(("rolled back", 0)))
            Entry.objects.create(entry=Entry.objects.latest("entry").entry)
        for _ in range(2):
            transaction.on_commit(lambda: callback(message))

    assert inbox.Consumer("plain", handle, batch_size=4, timeout=timeout).process_batch(messages()) == ["processed"] * 4
    assert (called, transactions()) == ([(it, 4) for it in "aabccdd"], 1)


def test_set_rollback_in_a_batch_fails_only_its_own_message() -> None:
    called = []

    def handle(message: Message) -> None:
        transaction.set_rollback(False)  # this would undo the request of the handler before it
        book(message)
        transaction.on_commit(lambda: called.append(message.id))
        transaction.set_rollback(message.id == "b")

    outcomes = inbox.Consumer("plain", handle, batch_size=4).process_batch(messages())
    assert outcomes == ["processed", "retry", "processed", "processed"] and ledger() == called == ["a", "c", "d"]


@mark.parametrize("timeout", [None, NEVER])
def test_only_a_list_that_commits_runs_its_callbacks(timeout: timedelta | None) -> None:
    def handle(given: list[Message]) -> None:
        Entry.objects.bulk_create(Entry(message_id=it.id) for it in given)
        transaction.on_commit(lambda: committed.append([it.id for it in given]))
        transaction.set_rollback(given[0].id == "c")

    committed: list[object] = []
    outcomes = inbox.Consumer("plain", bulk(handle), batch_size=2, timeout=timeout).process_batch(messages())
    assert (outcomes, ledger()) == (["processed", "processed", "retry", "processed"], ["a", "b", "d"])
    assert committed == [["a", "b"], ["d"]]


def test_a_callback_that_fails_after_the_commit_is_logged(caplog: LogCaptureFixture) -> None:
    called = []

    def handle(message: Message) -> None:
        book(message)
        transaction.on_commit(lambda: 1 / 0, robust=True)
        transaction.on_commit(lambda: called.append("after a robust one"))
        transaction.on_commit(lambda: int(message.payload_text or ""))
        transaction.on_commit(lambda: called.append("after another one"))

    assert inbox.Consumer("plain", handle).process(Message("m", payload_text="secret")) == "processed"
    assert (ledger(), called) == (["m"], ["after a robust one"])
    assert "message 'm' has failed after the transaction with ValueError" in caplog.text and "secret" not in caplog.text


def test_the_statement_of_an_abandoned_handler_is_cancelled() -> None:
    consumer = inbox.Consumer("plain", lambda _: connection.cursor().execute("SELECT pg_sleep(600)"), shutdown_timeout=TIMEOUT)
    consumer.put(Message("m"))
    work = threading.Thread(target=consumer.work, args=[1, stop := threading.Event()])
    work.start()
    try:
        until(lambda: sessions("wait_event = 'PgSleep'"))
    finally:
        stop.set()
        work.join()
    until(lambda: not sessions("wait_event = 'PgSleep'") and value("SELECT leased_until IS NULL FROM inbox.sequenced_message"))


def test_a_callback_after_the_commit_has_no_deadline() -> None:
    deadlines: list[float] = []

    def handle(message: Message) -> None:
        transaction.on_commit(lambda: deadlines.extend(it.at for it in watchdog.deadlines.copy()))

    assert inbox.Consumer("plain", handle).process(Message("m")) == "processed"
    assert deadlines == [math.inf]
