"""The commands and the handler of ../README.md, for each consumer of the Python package.

They are coroutines. In a blocking driver, nothing that they await suspends, so run_now() needs no event loop.
"""

import asyncio
import inspect
import json
import logging
import multiprocessing
import os
import signal
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from queue import SimpleQueue
from typing import Any, NoReturn

import psycopg
from sequential_inbox import Message, Permanent, Postpone, bulk, install

from commands import Command, serve

EFFECT = """SELECT effect(%(consumer)s, %(id)s, %(context)s, %(payload)s, %(type)s, %(position)s, %(headers)s, %(key)s,
                          %(attempts)s)"""
HOUR = timedelta(hours=1)
DELAYS: dict[str, Any] = {
    "postpone": HOUR,
    "postpone_forever": timedelta.max,
    "postpone_negative": timedelta(seconds=-1),
    "postpone_number": 3600,
    "postpone_text": "soon",
}
SCHEMA = os.environ["INBOX_SCHEMA"]
COUNTS = {name: int(count) for name in ("batch_size", "concurrency") if (count := os.environ.get(f"INBOX_{name.upper()}"))}
IS_BULK = os.environ.get("INBOX_BULK") == "1"
POOL_TIMEOUT = int(os.environ.get("INBOX_POOL_TIMEOUT", "30"))
OPTIONS = {"schema": SCHEMA, "isolation": os.environ.get("INBOX_ISOLATION"), **COUNTS} | {
    name: timedelta(seconds=float(seconds))
    for name in ("lease", "timeout", "shutdown_timeout", "poll_interval")
    if (seconds := os.environ.get(f"INBOX_{name.upper()}"))
}

logging.basicConfig()
log = logging.getLogger("sequential_inbox")
log.setLevel(logging.INFO)


async def settled(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


def run_now(coroutine: Coroutine[Any, Any, Any]) -> Any:
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a blocking driver has suspended")


def as_text(it: Message) -> Message:
    return replace(it, payload=None, payload_text=(it.payload or b"").decode())


def lazy(*_: object) -> Iterator[None]:
    yield


def charge_card() -> NoReturn:
    raise RuntimeError("the card was not charged") from OSError("the root cause")


def fork() -> None:
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[3600])
    child.start()
    child.terminate()
    child.join()


def work_or_exit(consumer: Any) -> None:
    try:
        consumer.work(3)
    except Exception:
        log.exception("work has failed")
        os._exit(1)


class Driver(ABC):
    """A subclass for each style implements the first four abstract methods, and one for each stack the others."""

    @abstractmethod
    def handler(self, name: str) -> Callable[..., Any]: ...

    @abstractmethod
    def start(self, branch: Coroutine[Any, Any, None]) -> None: ...

    @abstractmethod
    def start_work(self, consumer: Any, in_thread: bool) -> None: ...

    @abstractmethod
    async def pause(self) -> None: ...

    @abstractmethod
    def new_consumer(self, name: str, handle: Callable[..., Any], **options: Any) -> Any: ...

    @abstractmethod
    async def query(self, db: Any, sql: str, values: dict[str, Any]) -> Any:
        """Returns the first value."""

    @abstractmethod
    async def roll_back_in_silence(self, db: Any) -> None: ...

    @abstractmethod
    async def borrow(self) -> None:
        """Runs a statement on a second connection of the pool."""

    async def act(self, db: Any, fault: str) -> None:
        """Acts out the faults that differ between stacks."""
        if fault in ("commit", "rollback"):
            await self.query(db, fault, {})

    def __init__(self) -> None:
        self.consumers: dict[str, Any] = {}
        self.queue: list[Message] = []
        self.kept: Any = None
        self.releases = 0

    def consumer(self, name: str) -> Any:
        if name not in self.consumers:
            handle = self.handler(name)
            self.consumers[name] = self.new_consumer(name, bulk(handle) if IS_BULK else handle, **OPTIONS)
        return self.consumers[name]

    async def obey(self, command: Command) -> Any:
        name, it = command.consumer, command.message
        wrong: Any
        match command.name:
            case "deliver":
                return await settled(self.consumer(name).process(it))
            case "deliver_text":
                return await settled(self.consumer(name).process(as_text(it)))
            case "queue":
                self.queue.append(it)
            case "queue_text":
                self.queue.append(as_text(it))
            case "deliver_batch":
                batch, self.queue = self.queue, []
                return " ".join(await settled(self.consumer(name).process_batch(batch)))
            case "call":
                self.start(self.call(self.consumer(name).process, it))
            case "call_batch":
                batch, self.queue = self.queue, []
                self.start(self.call(self.consumer(name).process_batch, batch))
            case "alive":
                return json.dumps(self.consumer(name).is_alive())
            case "deliver_surrogate":
                id, context = (text and text.replace("?", "\ud800") for text in (it.id, it.context))
                return await settled(self.consumer(name).process(replace(it, id=id, context=context)))
            case "deliver_number":
                wrong = {"id": it.id and int(it.id), "context": it.context and int(it.context)}
                return await settled(self.consumer(name).process(replace(it, **wrong)))
            case "deliver_object":
                wrong = {"amount": 10}
                return await settled(self.consumer(name).process(replace(it, payload=None, payload_text=wrong)))
            case "deliver_lazy":
                return await settled(replace(self.consumer(name), handle=lazy).process(it))
            case "put":
                await settled(self.consumer(name).put(it))
            case "drain":
                while due := await settled(self.consumer(name).poll(1)):
                    await settled(self.consumer(name).process(due[0]))
            case "work" | "work_in_thread":
                lease = OPTIONS.get("lease", timedelta(seconds=5))
                self.consumers[name] = replace(self.consumer(name), max_attempts=5, backoff=HOUR, lease=lease)
                self.start_work(self.consumers[name], in_thread=command.name == "work_in_thread")
            case "release":
                self.releases += 1
            case "late":
                await self.effect(self.kept, name, it)
            case "autocommit":
                with psycopg.connect(autocommit=True) as db:
                    db.execute("SELECT inbox.inbox_take(%s, %s, NULL, NULL)", [name, it.id])
            case "install":
                with psycopg.connect() as db:
                    install(db, SCHEMA)
            case _:
                raise LookupError(command.name)
        return None

    async def call(self, method: Callable[..., Any], argument: object) -> None:
        try:
            await settled(method(argument))
            log.info("a call has returned")
        except Exception as error:
            log.info("a call has failed: %s", error)

    async def effect(self, db: Any, name: str, it: Message) -> Any:
        fault = await self.query(db, EFFECT, {
            "consumer": name, "id": it.id, "context": it.context, "type": it.type, "position": it.position,
            "payload": it.payload,
            "headers": None if it.headers is None else json.dumps(it.headers), "key": it.message_key, "attempts": it.attempts,
        })
        return fault.decode() if isinstance(fault, bytes) else fault  # psycopg decodes no text in SQL_ASCII

    async def handle(self, name: str, db: Any, given: Message | list[Message]) -> object:
        if isinstance(given, Message):
            return await self.handle_one(name, db, given)
        sys.stderr.write(f"list: {' '.join(str(it.id) for it in given)}\n")  # print() would mix the lines of threads
        try:
            results = [await self.handle_one(name, db, it) for it in given]
            return next(filter(None, results), None)
        finally:
            given.reverse()
            given.clear()

    async def handle_one(self, name: str, db: Any, it: Message) -> object:
        earlier, self.kept, releases = self.kept, db, self.releases
        match fault := await self.effect(db, name, it):
            case "raise" | "idle":
                raise ValueError(f"the handler failed € {it.payload or it.payload_text!r} \0")
            case "caused":
                charge_card()
            case "panic":  # as if the handler had awaited a cancelled task
                raise asyncio.CancelledError
            case "swallow":
                with suppress(Exception):
                    await self.query(db, "SELECT 1 / 0", {})
            case "abort":
                await self.roll_back_in_silence(db)
            case "crash":
                os.kill(os.getpid(), signal.SIGKILL)
            case "permanent":
                raise Permanent("the handler refused")
            case "permanent_about":
                raise Permanent("the handler refused", about=it)
            case "permanent_about_stranger":
                raise Permanent("the handler refused", about=Message("stranger"))
            case "postpone_about":
                raise RuntimeError from Postpone(HOUR, about=it)
            case "wrapped_permanent":
                raise RuntimeError from Permanent("the handler refused")
            case "wrapped_postpone":
                raise ExceptionGroup("tasks have failed", [Postpone(HOUR)])
            case _ if fault in DELAYS:
                raise Postpone(DELAYS[fault])
            case "wrapped_deadlock":
                try:
                    await self.query(db, "SELECT deadlock()", {})
                except Exception as error:
                    raise RuntimeError from error
            case "pass_on":
                await settled(self.consumer(f"other.{name}").put(it))
            case "borrow":
                await self.borrow()
            case "stall":
                await self.stall(db, name, it, releases)
            case "late":
                with suppress(Exception):
                    await self.effect(earlier, name, it)
            case "parallel":
                await self.fail_beside_branches(db, name, it)
            case "lazy":
                return lazy()
            case "fork":
                fork()
            case _:
                await self.act(db, fault)
        return None

    async def stall(self, db: Any, name: str, it: Message, releases: int) -> None:
        try:
            while self.releases == releases:
                try:
                    await self.pause()
                except asyncio.CancelledError:
                    log.info("the handler was cancelled")
            await self.effect(db, name, it)
        finally:
            log.info("the handler has ended")

    async def fail_beside_branches(self, db: Any, name: str, it: Message) -> None:
        started = set()

        async def branch(number: int) -> None:
            with suppress(Exception):
                while True:
                    await self.effect(db, name, it)
                    started.add(number)
            log.info("a branch has ended")

        for number in range(2):
            self.start(branch(number))
        while len(started) < 2:
            await self.pause()
        raise ValueError("the third branch has failed")


class BlockingDriver(Driver):
    """Reads the commands in a second thread, because the first work() needs the main one for signals."""

    has_work = False

    def run(self) -> None:
        self.for_main_thread: SimpleQueue[Callable[[], object]] = SimpleQueue()

        def read() -> None:
            serve(lambda it: run_now(self.obey(it)))
            self.for_main_thread.put(sys.exit)

        threading.Thread(target=read, daemon=True).start()
        self.for_main_thread.get()()

    def handler(self, name: str) -> Callable[..., Any]:
        return lambda db, it: run_now(self.handle(name, db, it))

    def start(self, branch: Coroutine[Any, Any, None]) -> None:
        threading.Thread(target=run_now, args=[branch], daemon=True).start()

    def start_work(self, consumer: Any, in_thread: bool) -> None:
        if in_thread:
            threading.Thread(target=consumer.work, args=[3], daemon=True).start()
        elif self.has_work:  # the signal stops it too, and the process waits for it
            threading.Thread(target=work_or_exit, args=[consumer], daemon=False).start()
        else:
            self.has_work = True
            self.for_main_thread.put(lambda: consumer.work(3))

    async def pause(self) -> None:
        time.sleep(0.02)  # noqa: ASYNC251


class AsyncDriver(Driver):
    """Reads the commands in a second thread, and runs them in the event loop of the main one."""

    def run(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.end: asyncio.Future[asyncio.Task[None]] = self.loop.create_future()
        self.works: set[asyncio.Task[None]] = set()
        self.branches: list[asyncio.Task[None]] = []

        def read() -> None:
            serve(lambda it: asyncio.run_coroutine_threadsafe(self.obey(it), self.loop).result())
            os._exit(0)

        threading.Thread(target=read, daemon=True).start()
        self.loop.run_until_complete(self.end).result()

    def handler(self, name: str) -> Callable[..., Any]:
        return lambda db, it: self.handle(name, db, it)

    def start(self, branch: Coroutine[Any, Any, None]) -> None:
        self.branches.append(asyncio.create_task(branch))

    def start_work(self, consumer: Any, in_thread: bool) -> None:
        async def work_with_another_pool() -> None:  # a pool belongs to one event loop
            await type(self)().new_consumer(consumer.name, consumer.handle).work(3)

        if in_thread:
            threading.Thread(target=asyncio.run, args=[work_with_another_pool()], daemon=True).start()
        else:
            self.works.add(work := asyncio.create_task(consumer.work(3)))
            work.add_done_callback(self.end_work)

    def end_work(self, work: asyncio.Task[None]) -> None:
        self.works.remove(work)
        if not self.end.done() and (work.exception() or not self.works):
            self.end.set_result(work)

    async def pause(self) -> None:
        await asyncio.sleep(0.02)
