"""Interrupts a call at one round trip after the other. Whatever is reported, then or later, must be committed.

The relay holds the server's answer back until the interruption has happened, so no test waits for a clock.
"""

import asyncio
import math
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any
from unittest.mock import patch

from pytest import fixture, mark
from sequential_inbox import Message
from sequential_inbox._inbox.deadline import Deadline

from relay import Relay, relayed
from stacks import NAMES, Stack, settled, started
from support import HAS_PSYCOPG, NEVER, PATIENCE, ledger, messages, stored

# psycopg would add a round trip to the sixth call, to prepare its statements.
UNPREPARED = {"prepare_threshold": None}
OPTIONS: dict[str, Any] = {
    "asyncpg": {"connect_args": {"command_timeout": NEVER.total_seconds()}},
    "psycopg": {"connect_args": UNPREPARED},
    "psycopg_async": {"connect_args": UNPREPARED},
    "pool": {"kwargs": UNPREPARED},
    "async_pool": {"kwargs": UNPREPARED},
}
# Only asyncpg has a timeout of its own. The other drivers have the client's deadline.
WAYS = [(name, way) for name in NAMES for way in ("cancel", "deadline", "cut")] + [("asyncpg", "command_timeout")]


class Interruptions:
    """Has a method for each of the WAYS, which the relay's thread calls while the client waits for the answer."""

    task: asyncio.Task[Any] | None  # of the call
    last_deadline: Deadline

    def __init__(self, stack: Stack, is_psycopg2: bool) -> None:
        self.loop, self.is_psycopg2 = stack.runner.get_loop() if stack.runner else None, is_psycopg2
        self.happened = threading.Semaphore(0)

    def cut(self, client: socket.socket) -> None:
        client.shutdown(socket.SHUT_RDWR)

    def cancel(self, _: object) -> None:
        if self.task:
            return self.run(self.task.cancel)
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
        if not self.is_psycopg2:  # it notices the signal only when it has the answer
            assert self.happened.acquire(timeout=PATIENCE)

    def deadline(self, _: object) -> None:
        def expire() -> None:
            if self.loop:
                self.last_deadline.timer.cancel()  # the tick starts another one
            self.last_deadline.at = -math.inf
            self.last_deadline.tick()

        self.run(expire)

    def command_timeout(self, _: object) -> None:
        assert self.loop
        clock = self.loop.time
        self.run(partial(setattr, self.loop, "time", lambda: clock() + NEVER.total_seconds()))

    def on_signal(self, *_: object) -> None:
        self.happened.release()
        raise KeyboardInterrupt

    def run(self, action: Callable[[], object]) -> None:
        """With asyncio, it also waits for the callbacks and the timers that the action makes due."""
        if loop := self.loop:
            loop.call_soon_threadsafe(action)
            loop.call_soon_threadsafe(lambda: loop.call_later(0, self.happened.release))
            assert self.happened.acquire(timeout=PATIENCE)
        else:
            action()


class Service:
    """Uses one pool, and remembers what it was told."""

    def __init__(self, stack: Stack) -> None:
        self.stack, self.consumer = stack, stack.bulk_consumer("plain", self.handle)
        self.numbers = count()
        self.reports: dict[str | None, str] = {}

    async def handle(self, db: Any, given: list[Message]) -> None:
        if given[0].payload:
            raise ValueError
        await self.stack.execute(db, f"INSERT INTO ledger (message_id) SELECT unnest(ARRAY{[it.id for it in given]})")

    async def call(self, kind: str) -> None:
        one, other = messages([f"{kind} {next(self.numbers)}" for _ in range(2)])
        match kind:
            case "process":
                self.reports[one.id] = await settled(self.consumer.process(one))
            case "failure":
                self.reports[one.id] = await settled(self.consumer.process(Message(one.id, payload=b"bad")))
            case "list":
                self.reports[one.id], self.reports[other.id] = await settled(self.consumer.process_batch([one, other]))
            case "put":
                await settled(self.consumer.put(one))
                self.reports[one.id] = "stored"
            case "write":
                async with self.stack.transaction() as db:
                    await self.stack.book(db, one)
                self.reports[one.id] = "processed"

    def check_reports(self) -> None:
        """Looks through another connection. A message is `not_taken` if its COMMIT has succeeded unnoticed."""
        effects, waiting = ledger(), stored()
        for id, report in self.reports.items():
            expected = (1, 0) if report in ("processed", "not_taken") else (0, 1)
            assert (effects.count(id), waiting.count(id)) == expected, f"{id} was reported as {report}"


@fixture
def relay() -> Iterator[Relay]:
    usual = signal.getsignal(signal.SIGINT)
    with relayed() as it, patch("sequential_inbox._inbox.deadline.PROMPT_SECONDS", PATIENCE):
        yield it
    signal.signal(signal.SIGINT, usual)


@mark.parametrize("kind", ["process", "list", "put", "failure"])
@mark.parametrize(("name", "way"), WAYS)
def test_sweep(relay: Relay, name: str, way: str, kind: str) -> None:
    def new_deadline(*arguments: Any) -> Deadline:
        interruptions.last_deadline = Deadline(*arguments)
        return interruptions.last_deadline

    async def call(at: int | None) -> None:
        await service.call(kind)  # so that a new connection has prepared its statements
        interruptions.task = asyncio.current_task() if stack.runner else None
        relay.trips, relay.before_answer = 0, {at: getattr(interruptions, way)} if at else {}
        with suppress(Exception, KeyboardInterrupt, asyncio.CancelledError):
            await service.call(kind)
        assert not relay.before_answer

    with started(name, **OPTIONS.get(name, {})) as stack, patch("sequential_inbox._inbox.transaction.Deadline", new_deadline):
        service = Service(stack)
        interruptions = Interruptions(stack, is_psycopg2=name == "psycopg2" or not HAS_PSYCOPG)
        signal.signal(signal.SIGINT, interruptions.on_signal)
        stack.run(call(None))
        assert relay.trips >= 3
        for trip in range(1, relay.trips + 1):
            stack.run(call(trip))
            for later in "write", *["process"] * 10:  # the write is first, because the consumer would hide a dead connection
                stack.run(service.call(later))
            service.check_reports()
            assert list(service.reports.values())[-10:] == ["processed"] * 10
