"""Runs the handler: never twice at once for a message (W21), and so that a timeout or a shutdown can abandon it."""

import inspect
import logging
import math
import time
from contextvars import ContextVar
from copy import copy, deepcopy
from dataclasses import dataclass
from datetime import timedelta

from ._inbox import Inbox
from ._message import Message
from ._policy import Handler
from ._styles import Event, Job, Style
from ._transaction import Transaction

log = logging.getLogger("sequential_inbox")


class Cancelled(BaseException):
    """The shutdown_timeout has passed, and the transaction is rolled back."""


@dataclass(eq=False)
class WorkerState:
    """What a busy worker shares with work(). A context variable carries it through the process() of a subclass."""

    consumer: object
    can_be_cancelled: bool = False
    is_cancelled: bool = False
    has_lost_connection: bool = False  # during the last handler
    overdue_at: float = math.inf  # when the running handler outlives its lease
    alarm: Event | None = None

    async def join(self, style: Style, job: Job, seconds: float) -> None:
        """Waits for the job or for cancel(), but no longer than this."""
        self.alarm = alarm = style.event()
        job.add_done_callback(lambda _: alarm.set())
        if not self.is_cancelled:
            await style.wait(alarm, seconds)

    def cancel(self) -> None:
        self.is_cancelled = True
        if self.alarm:
            self.alarm.set()


current_worker: ContextVar[WorkerState | None] = ContextVar("sequential_inbox", default=None)


@dataclass
class Run:
    consumer: str
    id: str | None
    lease_ends_at: float
    is_reported: bool = False

    def report_if_overdue(self) -> None:
        if not self.is_reported and time.monotonic() > self.lease_ends_at:
            self.is_reported = True
            log.warning("%s: the handler of message %r has outlived its lease", self.consumer, self.id)


class Running:
    """The running handlers of one inbox. One can outlive its session, and its message is then handed out again."""

    def __init__(self) -> None:
        self._runs: dict[tuple[str, str | None, str | None], Run] = {}

    def add(self, consumer: str, message: Message, lease: timedelta) -> None:
        run = Run(consumer, message.id, time.monotonic() + lease.total_seconds())
        if self._runs.setdefault((consumer, message.type, message.id), run) is not run:
            raise RuntimeError("an earlier handler of this message is still running")

    def remove(self, consumer: str, message: Message) -> None:
        self._runs.pop((consumer, message.type, message.id)).report_if_overdue()

    def report_overdue(self) -> None:
        for run in self._runs.copy().values():
            run.report_if_overdue()


class HandlerRunner(Inbox[Handler]):
    def __post_init__(self) -> None:
        super().__post_init__()
        self._running = Running()

    async def _handle_in_time(self, transaction: Transaction, message: Message, in_batch: bool) -> None:
        worker = self._worker() or WorkerState(self)  # nobody cancels the second
        if worker.is_cancelled:
            raise Cancelled
        transaction.deadline.lift()
        worker.overdue_at = time.monotonic() + self.lease.total_seconds()
        try:
            if self.timeout is None and not worker.can_be_cancelled:
                await self._handle(transaction, message, in_batch)
            else:
                await self._handle_as_job(transaction, message, in_batch, worker)
        finally:
            worker.overdue_at = math.inf

    async def _handle_as_job(self, transaction: Transaction, message: Message, in_batch: bool, worker: WorkerState) -> None:
        """Runs the handler in another thread or task, so that this one can abandon it (W22, W32)."""
        # Whatever still had the error would form a cycle with its traceback, and keep the handler's variables alive.
        errors: list[BaseException] = []
        is_abandoned = False

        async def handle() -> None:
            try:
                await self._handle(transaction, message, in_batch)
            except BaseException as error:  # if SystemExit escaped from a task, it would end the event loop
                errors.append(error)
                if is_abandoned:
                    errors.clear()

        seconds = math.inf if self.timeout is None else self.timeout.total_seconds()
        job = self._style.start_beside(handle())
        try:
            await worker.join(self._style, job, seconds)
        finally:
            if is_abandoned := not job.done():
                errors.clear()
                try:
                    transaction.deadline.expect_answer()
                    await transaction.abort()
                finally:
                    job.cancel()
        if is_abandoned:
            raise Cancelled if worker.is_cancelled else TimeoutError(f"the handler has exceeded its timeout of {seconds:g} s")
        if errors:
            raise errors.pop()

    async def _handle(self, transaction: Transaction, message: Message, in_batch: bool) -> None:
        if message.headers is not None:  # the message may run again (W34)
            object.__setattr__(message := copy(message), "headers", deepcopy(message.headers))
        self._running.add(self.name, message, self.lease)
        worker = current_worker.get()
        current_worker.set(None)  # the handler's own calls are not those of a worker
        try:
            async with transaction.lend(message, in_batch) as arguments:
                result = await self._style.call(self.handle, *arguments, message)
                if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):  # W3
                    raise TypeError(f"the handler returned a {type(result).__name__}, whose body has not run")
        finally:
            current_worker.set(worker)  # unlike reset(), this works when an unfinished task is collected
            self._running.remove(self.name, message)

    def _worker(self) -> WorkerState | None:
        """Returns the caller, if it is one of this consumer's workers."""
        worker = current_worker.get()
        return worker if worker and worker.consumer is self else None
