"""The rules for batches that all consumers share, with psycopg."""

import threading
from typing import Any

from psycopg import Connection
from psycopg_pool import ConnectionPool
from pytest import approx, raises
from sequential_inbox import Consumer, Message
from sequential_inbox._processing.batch_size import BatchSize

from support import book, check_values_in_a_batch, ledger, messages, transactions, value

pool: ConnectionPool[Any] = ConnectionPool(min_size=2, kwargs={"autocommit": True}, open=True)


def test_values_are_stored_as_by_process() -> None:
    check_values_in_a_batch(lambda: Consumer(pool, "steps", book, batch_size=4))


def test_no_handler_follows_one_that_has_rolled_back() -> None:
    """In autocommit mode, its effect would be committed without a claim."""

    def handle(db: Connection, message: Message) -> None:
        book(db, message)
        if message.id == "b":
            db.execute("ROLLBACK")

    outcomes = Consumer(pool, "plain", handle, batch_size=4).process_batch(messages())
    assert (outcomes, ledger()) == (["processed", "retry", "processed", "processed"], ["a", "c", "d"])


def test_polled_and_new_messages_can_share_a_batch() -> None:
    seen = []

    def handle(db: Connection, message: Message) -> None:
        book(db, message)
        seen.append(message.payload_text)

    consumer = Consumer(pool, "plain", handle, batch_size=4)
    consumer.put(Message("stored", payload_text="{}"))
    assert consumer.process_batch(iter(consumer.poll(1) + messages("abc"))) == ["processed"] * 4
    assert (seen, transactions()) == (["{}", None, None, None], 1)


def test_an_exit_in_a_batch_is_passed_on() -> None:
    """A signal handler may have raised it, which would not do so again."""
    exits = [SystemExit()]

    def handle(db: Connection, message: Message) -> None:
        book(db, message)
        if exits:
            raise exits.pop()

    with raises(SystemExit):
        Consumer(pool, "plain", handle, batch_size=4).process_batch(messages())
    assert ledger() == list("abcd")


def test_a_failure_in_a_polled_run_leaves_no_lease() -> None:
    stop, calls = threading.Event(), []

    def handle(db: Connection, message: Message) -> None:
        book(db, message)
        calls.append(message.id)
        if calls.count("f") == 2:
            stop.set()
        if message.id == "f":
            raise ValueError

    consumer = Consumer(pool, "billing", handle, batch_size=8)
    consumer._parts.scheduler.workers_size.set(8)
    for it in "abcdefgh":
        consumer.put(Message(it, "hot"))
    consumer.work(1, stop)
    assert (calls, ledger(), transactions()) == (list("abcdef" * 2), list("abcde"), 1)
    assert value("SELECT (count(leased_until), sum(attempts))::text FROM inbox.sequenced_message") == "(0,1)"


def test_the_size_follows_failures_and_times() -> None:
    size = BatchSize(3.9, 6)
    for _ in range(10):
        assert size.messages() == 1
        size.after_single(0.051)
        size.after_single(0.05)
    size.after_single(0)
    assert size.value == 4
    steps = (4, 0.151, 4), (4, 0.15, 5), (4, 0, 5), (5, 0, 6), (6, 0, 6), (6, 0.2, 6), (5, 0.4, 2.5), (5, 0.4, 2.5), (4, 9, 1)
    for count, seconds, expected in steps:
        size.after_batch(count, seconds, size.generation)
        assert size.value == approx(expected)
    size.set(6)
    size.after_failed_batch(6, 0.2, size.generation)
    assert size.value == approx(4.2) and size.messages() == 4
    size.after_failed_batch(3, 0.3, size.generation)
    assert size.value == approx(1.4)
    size.after_batch(4, 9, size.generation - 1)
    size.after_batch(4, 0, size.generation - 1)
    assert size.value == approx(2.4)


def test_batches_that_keep_failing_are_seldom_tried() -> None:
    size, waits = BatchSize(4, 50), []
    for _ in range(10):
        size.after_failed_batch(1, 0, size.generation)
        waits.append(0)
        while size.messages() == 1:
            size.after_single(0)
            waits[-1] += 1
    assert waits == approx([120, 240, 480, 960, 1920, 3840, 7680, 12_000, 12_000, 12_000], rel=0.01)
    size.after_batch(4, 0.2, size.generation)
    size.after_failed_batch(1, 0, size.generation)
    size.after_single(0)
    assert size.value == approx(2.81, abs=0.001)
