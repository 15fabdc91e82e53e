"""Consumer, and with it the rules that all consumers share."""

import gc
import subprocess
import sys
import threading
from copy import copy
from dataclasses import replace
from datetime import timedelta
from typing import Any
from unittest.mock import patch
from uuid import UUID
from weakref import ref

from psycopg import ClientCursor, Connection, InterfaceError, OperationalError, Rollback, sql
from psycopg.rows import dict_row
from psycopg.types import TypeInfo
from psycopg_pool import ConnectionPool
from pytest import mark, raises
from sequential_inbox import Consumer, Message, Permanent, Postpone

from support import (
    BOOK,
    NEVER,
    PATIENCE,
    TIMEOUT,
    book,
    check_basics,
    disconnect,
    drain,
    fail_once,
    last_error,
    ledger,
    value,
)

pool: ConnectionPool[Any] = ConnectionPool(min_size=1, kwargs={"row_factory": dict_row}, open=True)


def raising(error: BaseException) -> Consumer:
    def handle(*_: object) -> None:
        raise error

    return Consumer(pool, "plain", handle)


def test_duplicate_failure_and_early_message() -> None:
    def handle(db: Connection, message: Message) -> None:
        book(db, message)
        fail_once(message)

    consumer = Consumer(pool, "steps", handle)
    check_basics(consumer.process, lambda: drain(consumer))


def test_work_goes_on_in_a_thread_after_the_main_one_has_ended() -> None:
    program = """if True:
        import threading, psycopg_pool, sequential_inbox as inbox
        from support import book
        stop = threading.Event()
        consumer = inbox.Consumer(psycopg_pool.ConnectionPool(open=True), "plain", lambda *it: (stop.set(), book(*it)))
        def work():
            threading.main_thread().join()
            consumer.put(inbox.Message("m"))
            consumer.work(1, stop)
        threading.Thread(target=work).start()"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=PATIENCE)
    assert ledger() == ["m"]


def test_one_busy_context_needs_a_poll_for_four_messages() -> None:
    """The pause is so long that only a worker that finishes ends it."""

    def handle(db: Connection, message: Message) -> None:
        book(db, message)
        if message.id == "l":
            stop.set()

    consumer, stop = Consumer(pool, "billing", handle, poll_interval=NEVER), threading.Event()
    for id in "abcdefghijkl":
        consumer.put(Message(id, "busy"))
    pause = patch.multiple("sequential_inbox._workers.workers", FIRST_PAUSE_SECONDS=PATIENCE, SHARE_SECONDS=PATIENCE)
    with pause, patch.object(consumer._parts.processor, "poll", wraps=consumer._parts.processor.poll) as poll:
        consumer.work(4, stop)
    assert (ledger(), poll.call_count) == (list("abcdefghijkl"), 3)


def test_gevent_can_patch_after_the_import() -> None:
    """That is the order of gunicorn --preload -k gevent."""
    program = """if True:
        from sequential_inbox import Consumer, Message
        import gevent.monkey
        gevent.monkey.patch_all()
        import datetime, psycopg_pool, threading
        def handle(db, message):
            db.execute("INSERT INTO ledger (message_id) VALUES (%s)", [message.id])
            stop.set()
        (pool := psycopg_pool.ConnectionPool(open=True)).wait()
        consumer, stop = Consumer(pool, "plain", handle, timeout=datetime.timedelta(hours=1)), threading.Event()
        gevent.joinall([gevent.spawn(consumer.put, Message(id)) for id in "ab"], raise_error=True)
        consumer.work(1, stop)"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=PATIENCE)
    assert len(ledger()) == 1


def test_nothing_that_the_handler_keeps_reaches_the_connection() -> None:
    kept: list[Any] = []

    def handle(db: Connection, message: Message) -> None:
        assert isinstance(db, Connection)
        with db.transaction() as savepoint:
            kept.extend([db, db.cursor(), db.execute, db.connection, db.cursor().connection, savepoint.connection])

    assert Consumer(pool, "plain", handle).process(Message("m")) == "processed"
    db, cursor, execute, *connections = kept
    for use in [cursor.execute, execute, *(lambda *values, it=it: it.execute(*values) for it in connections)]:
        with raises(InterfaceError, match="the handler has ended"):
            use(BOOK, ["late"])
    with raises(InterfaceError):
        db.close()
    assert Consumer(pool, "plain", book).process(Message("next")) == "processed"
    assert ledger() == ["next"]


def test_the_handler_has_all_of_psycopg() -> None:
    def handle(db: Connection[Any], message: Message) -> None:
        with db.pipeline(), db.transaction():
            db.execute(BOOK, ["pipeline"])
        with db.transaction() as savepoint:
            db.execute(BOOK, ["undone"])
            raise Rollback(savepoint)
        db.cursor().executemany(BOOK, [["many"]])
        with db.cursor().copy("COPY ledger (message_id) FROM STDIN") as copy:
            copy.write_row(["copy"])
        ClientCursor(db).execute(BOOK, [sql.Identifier("client").as_string(db)])
        with db.cursor("named") as cursor:
            assert list(cursor.execute("SELECT 1 AS n")) == list(db.cursor().stream("SELECT 1 AS n")) == [{"n": 1}]
        assert TypeInfo.fetch(db, "ledger") and db.info.backend_pid and not db.closed

    assert Consumer(pool, "plain", handle).process(Message("m")) == "processed", last_error()
    assert ledger() == ["pipeline", "many", "copy", '"client"']


def test_a_rollback_within_a_savepoint_leaves_the_pool_usable() -> None:
    def handle(db: Connection, message: Message) -> None:
        with db.transaction():
            db.execute("ROLLBACK")
            book(db, message)

    with ConnectionPool(min_size=1, kwargs={"autocommit": True}) as own:
        assert Consumer(own, "plain", handle).process(Message("m")) == "retry"
        assert (Consumer(own, "plain", book).process(Message("next")), ledger()) == ("processed", ["next"])


def test_a_handler_that_hangs_in_copy_gives_the_only_connection_back() -> None:
    release = threading.Event()

    def handle(db: Connection, message: Message) -> None:
        with db.cursor().copy("COPY ledger (message_id) FROM STDIN"):
            release.wait()

    consumer = Consumer(pool, "plain", handle, timeout=TIMEOUT, backoff=timedelta(0))
    try:
        assert consumer.process(Message("m")) == "retry" and "timeout" in last_error()
        assert consumer.process(*consumer.poll(1)) == "retry" and "still running" in last_error()
    finally:
        release.set()


def test_an_async_handler_is_never_a_success() -> None:
    async def handle(*_: object) -> None:
        raise AssertionError

    with raises(TypeError, match="AsyncConsumer"):
        Consumer(pool, "plain", handle)
    unstarted = handle()
    assert Consumer(pool, "plain", lambda *_: unstarted).process(Message("m")) == "retry"
    unstarted.close()


def test_wrong_values_are_refused_before_any_sql() -> None:
    consumer = Consumer(ConnectionPool(open=False), "plain", book)
    wrong: dict[str, list[Any]] = {
        "id": [True, 1.0], "context": [False, 1.5], "type": [1], "position": ["1", 1.0, True],
        "payload": [{}, 1, "text"], "payload_text": [{}, b"x"], "message_key": ["k"], "headers": ["{}"],
    }
    for call in consumer.process, consumer.put:
        for name, values in wrong.items():
            for it in values:
                with raises(TypeError, match=f"{name} must be"):
                    call(replace(Message("m"), **{name: it}))
        with raises(ValueError, match="differ"):
            call(Message("m", payload=b"new", payload_text="old"))


def test_a_wrong_policy_is_refused_when_it_is_given() -> None:
    consumer = Consumer(pool, "plain", book)
    wrong: list[tuple[str, Any]] = [
        ("max_attempts", 0), ("max_attempts", 1.5), ("backoff", 10), ("backoff", -TIMEOUT), ("lease", timedelta(0)),
        ("lease", timedelta.max), ("timeout", timedelta(0)), ("schema", ""), ("name", None), ("batch_size", 0),
        ("batch_size", 10_001), ("poll_interval", timedelta(0)), ("shutdown_timeout", 30), ("shutdown_timeout", -TIMEOUT),
        ("isolation", "SERIALIZABLE"),
    ]
    for name, it in wrong:
        with raises((TypeError, ValueError), match=f"{name} must be"):
            replace(consumer, **{name: it})
    with raises(ValueError, match="concurrency"):
        consumer.work(0)


def test_unusual_values_reach_the_inbox() -> None:
    consumer, uuid = Consumer(pool, "steps", book), UUID(int=7)
    fields: Any = {"id": uuid, "context": 7, "payload_text": r"\x41", "position": 1}
    consumer.put(Message(**fields))
    assert [(it.id, it.context, it.payload_text) for it in consumer.poll(1)] == [(str(uuid), "7", r"\x41")]
    assert consumer.process(Message("m", "a", position=2**64)) == "dead_letter"


@mark.parametrize(("given", "key", "header"), [
    ("Zoë".encode(), "Zoë", "Zoë"), (b"a\0b", r"\x610062", "a\ufffdb"), (b"a\xff", r"\x61ff", r"\x61ff"),
    (memoryview(b"\xed\xa0\x80"), r"\xeda080", r"\xeda080"),
])
def test_bytes_become_text(given: bytes, key: str, header: str) -> None:
    consumer, headers = Consumer(pool, "billing", book), {"bytes": given, "null": None}
    consumer.put(Message(given, given, type=given, headers=headers))
    [it] = consumer.poll(1)
    assert (it.id, it.context, it.type) == (key, key, key) and it.headers == {"bytes": header, "null": None}
    assert headers["bytes"] is given


def test_the_outermost_decision_wins_in_groups_and_cycles() -> None:
    def chain(*errors: Exception) -> Exception:
        for outer, inner in zip(errors, errors[1:] + errors[:1]):
            outer.__cause__ = inner
        return errors[0]

    cases = [
        (chain(KeyError(), Postpone(1), Permanent()), "postponed"),
        (chain(KeyError(), Permanent(), Postpone(1)), "dead_letter"),
        (chain(KeyError(), OSError()), "retry"),
        (ExceptionGroup("", [KeyError(), ExceptionGroup("", [chain(OSError(), Permanent())])]), "dead_letter"),
    ]
    for number, (error, outcome) in enumerate(cases):
        assert raising(error).process(Message(str(number))) == outcome


def test_exits_are_passed_on_but_only_that_of_a_handler_counts() -> None:
    with raises(KeyboardInterrupt):
        raising(KeyboardInterrupt()).process(Message("m"))
    assert value("SELECT count(*) FROM inbox.inbox_messages") == 0
    with raises(SystemExit):
        raising(SystemExit()).process(Message("m"))
    assert "SystemExit" in last_error()


def test_one_dead_connection_replaces_the_others_of_its_pool() -> None:
    with ConnectionPool(min_size=3, kwargs={"application_name": "stale"}) as stale:
        stale.wait()
        disconnect("stale")
        consumer = Consumer(stale, "plain", book)
        with raises(OperationalError):
            consumer.poll(1)
        assert consumer.poll(1) == []


def test_a_change_of_a_copy_leaves_the_original_as_it_is() -> None:
    changed = copy(original := Consumer(pool, "plain", book))
    with ConnectionPool(min_size=1, kwargs={"application_name": "new"}) as changed.pool:
        changed.handle = lambda db, _: book(db, Message(db.info.parameter_status("application_name")))
        assert [changed.process(Message("a")), original.process(Message("b"))] == ["processed"] * 2
    assert ledger() == ["new", "b"]


@mark.parametrize(("name", "value"), [("pool", pool), ("max_attempts", 3)])
def test_an_argument_cannot_be_a_property(name: str, value: object) -> None:
    per_tenant = type("PerTenant", (Consumer,), {name: property(lambda _: value, lambda *_: None)})
    with raises(TypeError, match=f"{name} is read only once"):
        per_tenant(pool, "plain", book)


def test_a_subclass_can_have_a_database_and_an_engine_of_its_own() -> None:
    class Orders(Consumer):
        _database = "orders"
        engine = property(lambda _: "templates")

    assert Orders(pool, "plain", book).process(Message("m")) == "processed"


def test_a_consumer_that_is_dropped_frees_its_pool_at_once() -> None:
    """If the pool ended only with the interpreter, it could not join its threads, and would print an error."""
    gc.disable()
    try:
        own = ref(Consumer(ConnectionPool(open=False), "plain", book).pool)
        assert own() is None
    finally:
        gc.enable()
