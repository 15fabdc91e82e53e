"""The rules for stored messages: one loop polls, and hands each message to an idle worker."""

import logging
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from datetime import timedelta
from typing import Any

from ._errors import sqlstate
from ._message import Message
from ._rules import Rules, check_count
from ._signals import stop_for_work
from ._styles import Event, Job, Start, join
from ._values import envelope

POLL_SECONDS = 1
MAX_POLL = 10_000
NOT_INSTALLED = "3F000", "42883"

log = logging.getLogger("sequential_inbox")


class Work:
    """One call of work(). `process` is the consumer's public method, so that a subclass sees each message."""

    def __init__(self, consumer: Rules[Any], process: Callable[[Message], Awaitable[object]], concurrency: int) -> None:
        check_count("concurrency", concurrency, MAX_POLL)
        self.consumer, self.process, self.concurrency = consumer, process, concurrency
        self.style = consumer._style
        self.jobs: list[Job] = []
        self.wake = self.style.event()  # set when a job ends, and by put()

    async def run(self, given: Event | None) -> None:
        with stop_for_work() if given is None else nullcontext(given) as stop, self.style.workers(self.concurrency) as start:
            self.consumer._sleepers.add(self.wake)
            try:
                while not stop.is_set():
                    await self.dispatch(start, stop)
            finally:
                self.consumer._sleepers.remove(self.wake)
                while self.count_busy():
                    await self.style.wait(self.wake, POLL_SECONDS)

    async def dispatch(self, start: Start, stop: Event) -> None:
        idle = self.concurrency - self.count_busy()
        due = await self.poll(idle) if idle else []
        for message in due:
            self.jobs.append(job := start(self.work_on(message, stop)))
            job.add_done_callback(lambda _: self.wake.set())
            if message.alone:  # a crash now counts against it, so start no other handler, unless it hangs (W20)
                await join(self.style, job, self.consumer.lease.total_seconds())
        if not due:
            await self.style.wait(self.wake, POLL_SECONDS)

    def count_busy(self) -> int:
        self.wake.clear()  # before we look, so that the next wait misses nothing
        self.consumer._running.report_overdue()
        self.jobs = [job for job in self.jobs if not job.done()]
        return len(self.jobs)

    async def poll(self, max_messages: int) -> list[Message]:
        try:
            return await self.consumer._poll(max_messages)
        except Exception as error:
            if sqlstate(error) in NOT_INSTALLED:
                raise RuntimeError(f"the inbox is not installed in the schema {self.consumer.schema!r}") from error
            log.warning("%s: cannot poll: %r", self.consumer.name, error)
            return []

    async def work_on(self, message: Message, stop: Event) -> None:
        try:
            if stop.is_set():
                await self.give_back(message)
            else:
                await self.process(message)
        except SystemExit:
            pass  # the handler has raised it, and its failure is recorded
        except Exception as error:
            self.consumer._log(message, error, "it comes back after its lease")

    async def give_back(self, message: Message) -> None:
        """Another process then need not wait for the lease (W26)."""
        try:
            await self.consumer._postpone(envelope(message), timedelta(0))
        except Exception:  # the connection of an idle worker may have died long ago, and is replaced now
            await self.consumer._postpone(envelope(message), timedelta(0))
