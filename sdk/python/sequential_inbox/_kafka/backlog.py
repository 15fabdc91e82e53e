"""The records that the reader has passed to the dispatcher. This tells `Offsets` and `Bounds` of the finished ones (K1)."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

from .._scheduler.dispatcher import Dispatcher
from .._scheduler.scheduler import Scheduler
from .._styles.style import Start, Style
from .bounds import Bounds
from .ending import Ending
from .offsets import Offsets, Ticket
from .repeats import warn_of_repeat

IDLE_SECONDS = 1  # an idle thread, except the first, then closes its connections of Django


class Backlog:
    """It is the dispatcher's Loop."""

    def __init__(self, scheduler: Scheduler, offsets: Offsets, ending: Ending, starts: Sequence[Start]) -> None:
        self.policy, self.offsets = scheduler.policy, offsets
        self.halting, self.is_halting, self.fail = ending.halting, ending.is_halting, ending.fail
        self.dispatcher = Dispatcher(scheduler, self, starts)
        self.bounds = Bounds(self.policy, ending.style, self.dispatcher.schedule, offsets)

    async def run(self) -> None:
        await self.dispatcher.run(self.bounds.warn_if_stalled)

    def note_finished(self, tickets: list[Ticket], is_newest: bool) -> None:
        self.offsets.finish(tickets)
        self.bounds.note_finished(is_newest)

    def warn_of_repeat(self, error: Exception) -> None:
        warn_of_repeat(self.policy.name, error)


@contextmanager
def slots(style: Style, count: int) -> Iterator[list[Start]]:
    """Yields a function for each of the dispatcher's tasks, which starts it in a thread of its own.

    The first thread keeps its connections, or each message of a quiet topic would need a new one.
    """
    with ExitStack() as threads:
        yield [threads.enter_context(style.workers(1, IDLE_SECONDS if it else None)) for it in range(count)]
