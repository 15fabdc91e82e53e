"""A webhook with ATOMIC_REQUESTS, in production and under Django's TestCase. This module is also the URLconf."""

import threading
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import patch

from django import test
from django.db import connection, connections, transaction
from django.http import HttpRequest, HttpResponse
from django.urls import path
from pytest import LogCaptureFixture, fixture, mark, raises
from sequential_inbox import Message
from sequential_inbox.django import Consumer

import stacks  # noqa: F401 # it configures Django
from support import PATIENCE, fail_once, ledger, messages, stored

together = threading.Barrier(4)


def sql(statement: str, *values: Any) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.description and [it[0] for it in cursor]


def handle(message: Message) -> None:
    sql("INSERT INTO ledger (message_id) VALUES (%s)", message.id)
    fail_once(message)


consumer = Consumer("plain", handle)


def webhook(request: HttpRequest, id: str) -> HttpResponse:
    if "together" in request.GET:
        together.wait(PATIENCE)
    consumer.put(Message(id), within=connection if "within" in request.GET else None)
    transaction.set_rollback("fail" in request.GET)
    return HttpResponse(status=202)


urlpatterns = [path("<id>", webhook)]


@fixture(autouse=True)
def atomic_requests() -> Iterator[None]:
    with patch.dict(connections.settings["default"], ATOMIC_REQUESTS=True):
        yield


@mark.parametrize("option", ["", "within"])
def test_requests_that_have_all_connections_of_the_pool_can_put(option: str) -> None:
    def post(id: str) -> int:
        try:
            return test.Client().post(f"/{id}?together&{option}").status_code
        finally:
            connection.close()

    connection.close()
    with patch.dict(connections.settings["default"]["OPTIONS"], pool=True), ThreadPoolExecutor(4) as threads:
        try:
            assert list(threads.map(post, "abcd")) == [202] * 4
        finally:
            connection.close_pool()  # type: ignore[attr-defined]
    assert stored() == list("abcd")


def test_only_within_is_rolled_back_with_the_request() -> None:
    for url in "/a?fail", "/b?fail&within", "/c?within":
        test.Client().post(url)
    assert stored() == ["a", "c"]
    with raises(ValueError, match="default database"):
        consumer.put(Message("m"), within=connections["brief"])


def run(case: type[test.TestCase]) -> None:
    result = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromTestCase(case).run(result)
    assert result.testsRun and result.wasSuccessful(), "".join(text for _, text in result.errors + result.failures)
    assert (ledger(), stored()) == ([], [])


def test_the_recipes_of_the_manual_work_in_a_test_case() -> None:
    class Case(test.TestCase):
        def check(self, url: str) -> None:
            sql("SELECT inbox.inbox_reset()")  # a second connection would wait for its locks
            self.client.post(url)
            assert [consumer.process(it) for it in consumer.poll(10)] == ["retry"]
            sql("UPDATE inbox.sequenced_message SET next_attempt_at = now() WHERE state = 'FAILED' AND next_attempt_at > now()")
            assert [consumer.process(it) for it in consumer.poll(10)] == ["processed"]
            assert [consumer.process(Message(it)) for it in ("one", "two")] == ["not_taken", "processed"]
            assert sql("SELECT message_id FROM ledger ORDER BY entry") == ["one", "two"]

        def test_put(self) -> None:
            self.check("/one")

        def test_put_within(self) -> None:
            self.check("/one?within")

    run(Case)


def test_a_test_case_gets_the_callbacks_and_hears_of_what_it_cannot_have(caplog: LogCaptureFixture) -> None:
    class Case(test.TestCase):
        def test_callbacks(self) -> None:
            strict = Consumer("plain", lambda _: transaction.on_commit(print), isolation="serializable")
            with self.captureOnCommitCallbacks() as callbacks:
                assert [strict.process(Message(it)) for it in "ab"] == ["processed"] * 2
            assert callbacks == [print] * 2

        def test_work(self) -> None:
            with raises(RuntimeError, match="TransactionTestCase"):
                consumer.work(1, threading.Event())

    run(Case)
    assert caplog.text.count("the test's isolation level") == 1


def test_batches_stay_in_a_test_case_and_leave_its_settings_alone() -> None:
    class Case(test.TestCase):
        def test_batches(self) -> None:
            settings = "SELECT setting FROM pg_settings WHERE name LIKE %s ORDER BY name", "%timeout"
            before = sql(*settings)
            for outcome in "processed", "not_taken":
                batches = Consumer("plain", consumer.handle, batch_size=4, concurrency=2)
                assert (batches.process_batch(messages()), sql(*settings)) == ([outcome] * 4, before)
            assert sql("SELECT message_id FROM ledger ORDER BY entry") == list("abcd")

    run(Case)
