"""Ends a handler at its time limit (W22) or at the shutdown_timeout (W32).

LimitedCall has three ways to run a handler, and takes the first that applies:

| way | applies if | at the limit |
|---|---|---|
| as an errand | the task runs in one of our threads, and its limit is not short | Another thread takes the task over. |
| beside the caller | `timeout` or `shutdown_timeout` is set | The caller leaves the handler's thread or task. |
| in the caller | otherwise | The connection is closed, and a task is cancelled. A thread must wait for its handler. |
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field
from typing import Any, NoReturn

from .._inbox.deadline import TICK_SECONDS
from .._inbox.transaction import Transaction
from .._styles.errands import Errand
from .._styles.style import Style, Task, join
from .._styles.threads import Threads, finish
from .policy import Policy
from .variables import changes, set_all

# Without a timeout, a handler may take so many leases, but at least so many seconds.
DEFAULT_LEASES = 10
DEFAULT_SECONDS = 300
# An errand is abandoned only at a tick of its deadline, which would be too late for a shorter limit.
SHORTEST_ERRAND_SECONDS = 10 * TICK_SECONDS


class Cancelled(BaseException):
    """The shutdown_timeout has passed, and the transaction is rolled back."""


@dataclass(eq=False)
class WorkerState:
    """Lets work() watch and cancel one busy worker.

    It travels in a context variable, because a worker calls the public process() if a subclass overrides that. The loop
    of kafka.consume() also has one, with `is_reader`, for all its threads or tasks, so that it can cancel their handlers.
    """

    policy: Policy[Any]  # that of the consumer whose handlers it runs
    can_be_cancelled: bool = False
    is_reader: bool = False
    is_cancelled: bool = False
    has_lost_connection: bool = False  # whether the last handler has failed because its connection was lost
    overdue_at: float = math.inf  # when the running handler outlives its lease
    alarms: set[Callable[[], None]] = field(default_factory=set)  # cancel() calls them
    transactions: set[Transaction] = field(default_factory=set)  # those whose handler runs, or is being cancelled

    async def join(self, style: Style, task: Task, seconds: float) -> None:
        """Waits for the task or for cancel(), but no longer than this."""
        ended = style.event()
        self.alarms.add(ended.set)
        try:
            task.add_done_callback(lambda _: ended.set())
            if not self.is_cancelled:
                await style.wait(ended, seconds)
        finally:
            self.alarms.remove(ended.set)

    def cancel(self) -> None:
        self.is_cancelled = True
        for alarm in self.alarms.copy():
            alarm()


current_worker: ContextVar[WorkerState | None] = ContextVar("sequential_inbox", default=None)


def worker_of(policy: Policy[Any]) -> WorkerState | None:
    """Returns the state of the current thread or task, if that is one of this consumer's workers."""
    caller = caller_of(policy)
    return caller if caller and not caller.is_reader else None


def caller_of(policy: Policy[Any]) -> WorkerState | None:
    """Like worker_of(), but also returns the state of this consumer's Kafka loop."""
    caller = current_worker.get()
    return caller if caller and caller.policy is policy else None


class LimitedCall:
    """One call of a handler."""

    def __init__(
        self, policy: Policy[Any], style: Style, transaction: Transaction, worker: WorkerState, handle: Callable[[], Awaitable[None]]
    ) -> None:
        self.transaction, self.worker, self.handle = transaction, worker, handle
        self.style, self.has_timeout = style, policy.timeout is not None
        if policy.timeout is None:
            self.seconds = max(DEFAULT_LEASES * policy.lease.total_seconds(), DEFAULT_SECONDS)
        else:
            self.seconds = policy.timeout.total_seconds()
        self.must_free_caller = self.has_timeout or worker.can_be_cancelled
        # The handler's error is handed over in this list, which is then emptied. Any other reference to it would form a
        # cycle with its traceback, and keep the handler's variables alive.
        self.errors: list[BaseException] = []
        self.is_abandoned = False

    async def run(self) -> None:
        is_blocking = isinstance(self.style, Threads)
        if is_blocking and self.seconds >= SHORTEST_ERRAND_SECONDS and await self.run_as_errand():
            pass
        elif self.must_free_caller:
            await self.run_beside_caller()
        elif is_blocking:
            await self.run_in_callers_thread()
        else:
            await self.run_in_callers_task()
        if self.is_abandoned:
            self.raise_reason()
        if self.errors:
            raise self.errors.pop()

    async def run_as_errand(self) -> bool:
        """Returns false if the thread has declined the errand."""
        await (errand := Errand(self.do_errand))
        if not errand.is_accepted:
            return False
        self.worker.alarms.discard(errand.abandon)
        self.transaction.deadline.lift()
        if errand.is_abandoned:
            try:
                await self.abandon()
            finally:
                errand.dismiss_thread()
        elif not self.must_free_caller:  # as after a plain call, the commit's hooks see the variables that the handler has set
            set_all(changes(copy_context(), errand.context))
        return True

    def do_errand(self, errand: Errand) -> None:
        self.transaction.deadline.limit_handler(self.seconds, errand.abandon)
        self.worker.alarms.add(errand.abandon)
        if self.worker.is_cancelled:
            self.errors.append(Cancelled())
        else:
            finish(self.handle_and_keep_error())

    async def run_beside_caller(self) -> None:
        task = self.style.start_beside(self.handle_and_keep_error())
        try:
            await self.worker.join(self.style, task, self.seconds)
        finally:
            if not task.done():
                try:
                    await self.abandon()
                finally:
                    task.cancel()

    async def run_in_callers_thread(self) -> None:
        """A third thread closes the connection, because that can take seconds, and the watchdog must never wait."""
        closing: list[Task] = []
        driver = self.transaction.driver
        await self.handle_until_limit(lambda: closing.append(self.style.start_beside(driver.disconnect())))
        if closing:
            await join(self.style, closing[0], math.inf)
            await self.abandon()

    async def run_in_callers_task(self) -> None:
        def interrupt() -> None:
            timeout.reschedule(0)
            with suppress(Exception):  # the connection may be closed already
                self.transaction.driver.cut(cancels=True)

        with suppress(TimeoutError):
            async with asyncio.timeout(None) as timeout:
                await self.handle_until_limit(interrupt)
        if timeout.when() is not None:
            await self.abandon()

    async def handle_until_limit(self, on_limit: Callable[[], None]) -> None:
        self.transaction.deadline.limit_handler(self.seconds, on_limit)
        try:
            await self.handle()
        except Exception as error:
            self.errors.append(error)
        finally:
            self.transaction.deadline.lift()

    async def handle_and_keep_error(self) -> None:
        try:
            await self.handle()
        except BaseException as error:  # if SystemExit escaped from a task, it would end the event loop
            self.errors.append(error)
            if self.is_abandoned:
                self.errors.clear()

    async def abandon(self) -> None:
        self.is_abandoned = True
        self.errors.clear()
        self.transaction.deadline.expect_answer()
        await self.transaction.abort()

    def raise_reason(self) -> NoReturn:
        if self.worker.is_cancelled:
            raise Cancelled
        if self.has_timeout:
            raise TimeoutError(f"the handler has exceeded its timeout of {self.seconds:g} s")
        raise TimeoutError(f"the handler has exceeded the default limit of {self.seconds:g} s: set timeout if it needs longer")
