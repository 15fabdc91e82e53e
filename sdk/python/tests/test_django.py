"""sequential_inbox.django, with the ORM."""

import os
import threading
from contextlib import suppress
from typing import Any

import django
from django.conf import settings
from django.db import Error, connection, connections, models, transaction
from pytest import raises
from sequential_inbox import Message
from sequential_inbox import django as inbox

from support import NEVER, PATIENCE, TIMEOUT, check_basics, drain, fail_once, last_error, ledger, skip_backoff, value

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}})
django.setup()


class Entry(models.Model):
    entry: Any = models.AutoField(primary_key=True)
    message_id: Any = models.TextField()

    class Meta:
        app_label = "shop"
        db_table = "ledger"


def book(message: Message | inbox.Message) -> None:
    Entry(message_id=message.id).save()


def book_and_fail_once(message: Message) -> None:
    with transaction.atomic():
        book(message)
    fail_once(message)


def test_duplicate_failure_and_early_message() -> None:
    consumer = inbox.Consumer("steps", book_and_fail_once)
    check_basics(consumer.process, lambda: drain(consumer))


def test_the_thread_of_a_timeout_shares_the_transaction() -> None:
    consumer = inbox.Consumer("steps", book_and_fail_once, timeout=NEVER)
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
        assert ledger() == ["a", "b"]
    finally:
        connection.close_pool()  # type: ignore[attr-defined]
        del options["pool"]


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


def test_the_functions_of_0_6_0() -> None:
    seen = []

    def handle(message: inbox.Message) -> None:
        seen.append(message)
        book(message)
        transaction.set_rollback(len(seen) == 1)

    message = inbox.Message("steps", "one", "a", b"\0", "label", 1)
    inbox.process(message, handle)
    assert ledger() == [] and last_error()
    skip_backoff()
    inbox.drain("steps", handle)
    inbox.process(message, handle)
    assert (seen, ledger()) == ([message] * 2, ["one"])
