"""What the rules know about a worker of work(). A context variable carries it through the process() of a subclass."""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from ._styles import Event, Job, Style


class Cancelled(BaseException):
    """The shutdown_timeout has passed, and the transaction is rolled back."""


@dataclass(eq=False)
class Worker:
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


current_worker: ContextVar[Worker | None] = ContextVar("sequential_inbox", default=None)


@contextmanager
def working_as(worker: Worker | None) -> Iterator[None]:
    outer = current_worker.get()
    current_worker.set(worker)
    try:
        yield
    finally:
        current_worker.set(outer)  # unlike reset(), this works when an unfinished task is collected
