"""Two calls of work() under one consumer name."""

import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from functools import partial, wraps
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch
from uuid import uuid4

import psycopg
from psycopg_pool import ConnectionPool
from pytest import LogCaptureFixture, mark, raises
from sequential_inbox import Consumer, Message, bulk
from sequential_inbox._workers.names import code

from stacks import NAMES, started
from support import book, execute, ledger, until

pool: ConnectionPool[Any] = ConnectionPool(min_size=2, open=True)


def ignore(*_: object) -> None:
    pass


@contextmanager
def working(consumer: Consumer) -> Iterator[threading.Event]:
    stop = threading.Event()
    with ThreadPoolExecutor(1) as thread:
        work = thread.submit(consumer.work, 1, stop)
        try:
            until(lambda: work.done() or any(it.has_name for it in consumer._parts.scheduler.works.copy()))
            yield stop
        finally:
            stop.set()
            work.result()


def test_each_kind_of_consumer_refuses_a_second_handler() -> None:
    with working(first := Consumer(pool, "plain", book)):
        for name in NAMES:
            with started(name) as stack, raises(RuntimeError, match="another handler already works as 'plain'"):
                stack.run(stack.consumer("plain", stack.book).work(1, threading.Event()))
        first.put(Message("m"))
        until(ledger)


def test_bulk_handlers_are_told_apart() -> None:
    first, second = Consumer(pool, "plain", bulk(ignore)), Consumer(pool, "plain", bulk(lambda db, given: None))
    with working(first), raises(RuntimeError, match="another handler"), working(second):
        pass


def test_the_same_handler_can_work_twice_and_another_one_after_the_stop(caplog: LogCaptureFixture) -> None:
    with working(Consumer(pool, "plain", book)), working(Consumer(pool, "plain", book)):
        assert "two instances" not in caplog.text
        with working(Consumer(pool, "plain", partial(book))):
            until(lambda: "two instances" in caplog.text)

    def linger(*_: object) -> None:
        has_begun.set()
        release.wait()

    has_begun, release = threading.Event(), threading.Event()
    with working(old := Consumer(pool, "plain", linger)) as stop:
        try:
            old.put(Message("m"))
            until(has_begun.is_set)
            stop.set()
            with working(Consumer(pool, "plain", book)):
                pass
        finally:
            release.set()


def test_another_name_schema_or_database_is_another_consumer() -> None:
    execute(f"CREATE DATABASE {(name := os.environ['PGDATABASE'] + '_other')} TEMPLATE template0")
    try:
        with (
            working(Consumer(pool, "plain", book)),
            working(Consumer(pool, "other", ignore)),
            ConnectionPool(f"dbname={name}", min_size=1) as other,
        ):
            for it in Consumer(pool, "plain", ignore, schema="other"), Consumer(other, "plain", ignore):
                with raises(RuntimeError, match="not installed"):  # it has got as far as its first poll
                    it.work(1, threading.Event())
    finally:
        execute(f"DROP DATABASE {name} WITH (FORCE)")


def test_a_test_that_rolls_back_has_the_name_to_itself() -> None:
    lent: ConnectionPool[Any] = ConnectionPool(open=False)
    with (
        working(Consumer(pool, "plain", book)),
        psycopg.connect() as db,
        db.transaction(force_rollback=True),
        patch.object(lent, "connection", lambda *_, **__: nullcontext(db)),
        working(Consumer(lent, "plain", ignore, test_pool=True)),
    ):
        pass


def test_handlers_are_told_apart_by_their_code() -> None:
    def decorated(handle: Any) -> Any:
        return wraps(handle)(lambda *it: handle(*it))

    class Base:
        def __call__(self) -> None:
            pass

    class Derived(Base):
        pass

    assert code(decorated(book)) == code(partial(book, None)) != code(decorated(ignore))
    assert code(Base()) == code(Base()) != code(Derived())
    assert code(Base().__call__) == code(Base().__call__) != code(Derived().__call__)


def closure(value: object) -> Any:
    return lambda db, message: value


class Tenant(NamedTuple):
    name: str


class Service:
    __slots__ = "last_id", "value"

    def __init__(self, value: object) -> None:
        self.value, self.last_id = value, ""

    def __call__(self, db: object, message: Message) -> None:
        self.last_id = str(message.id)


class Worker(threading.Thread):
    def handle(self, *_: object) -> None:
        pass


@mark.parametrize(("make", "one", "other", "variable"), [
    (closure, "a", "b", "value"),
    (closure, uuid4(), uuid4(), "value"),
    (closure, Tenant("a"), Tenant("b"), "value.name"),
    (closure, book, ignore, "value"),
    (lambda it: bulk(closure(closure(it))), "a", "b", "value.value"),
    (lambda it: lambda db, message, shop=it: None, "a", "b", "shop"),
    (lambda it: partial(lambda shop_id, db, message: None, it), 1, 2, "shop_id"),
    (lambda tenant: lambda db, message: tenant, {"name": "a"}, {"name": "b"}, "tenant"),
    (closure, {"tenant": "a"}, {"tenant": "b"}, "value.tenant"),
    (lambda it: Service(SimpleNamespace(tenant_id=it)), 1, 2, "value.tenant_id"),
    (lambda tenant: lambda db, message: tenant, "worker-1", "worker-2", "tenant"),
    (closure, {"tenant_id": "thread-1"}, {"tenant_id": "thread-2"}, "value.tenant_id"),
    (Service, "a", "b", "value"),
    (lambda it: Service(it).__call__, "a", "b", "self.value"),
])
def test_handlers_for_two_tenants_are_refused(make: Any, one: object, other: object, variable: str) -> None:
    with working(Consumer(pool, "plain", make(one))), working(Consumer(pool, "plain", make(one))):
        refused = raises(RuntimeError, match=f"another handler already works as 'plain'.* differ in `{variable}`")
        with refused, working(Consumer(pool, "plain", make(other))):
            pass


@mark.parametrize("make", [
    closure,
    lambda it: closure([str(it)]),
    lambda it: lambda db, message, worker_id=str(it): None,
    lambda it: closure(f"worker-{it}"),
    lambda it: Service(f"ThreadPoolExecutor-0_{it}"),
    lambda _: partial(lambda last, db, message: last.update(tenant=message.id), {}),
    lambda it: Service(object()),
    lambda it: Worker().handle,
])
def test_each_thread_can_have_a_handler_of_its_own(make: Any) -> None:
    first, second = (Consumer(pool, "plain", make(it)) for it in range(2))
    assert [first.process(Message("a")), second.process(Message("b"))] == ["processed"] * 2
    with working(first), working(second):
        pass
