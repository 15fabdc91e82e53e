"""Runs the messages of a broker's loop while the loop reads on, so that a slow one holds back only its own key (K1).

The loop adds its messages to the schedule, and the dispatcher starts a task for each share that is due. Each message comes
with a *ticket*, which means nothing here. The loop gets it back when the message is finished.
"""

import math
from collections.abc import Callable, Sequence
from contextvars import copy_context

from .._inbox.message import Message
from .._styles.style import Start, Task
from .._workers.workers import TICK_SECONDS
from .schedule import Queued, Schedule, Share
from .scheduler import Scheduler
from .task import Loop, ShareRunner


class Dispatcher:
    """Whoever changes the queue also starts the tasks that have become due, which saves threads a switch for each message."""

    def __init__(self, scheduler: Scheduler, loop: Loop, starts: Sequence[Start]) -> None:
        """`starts` has one function for each of the `concurrency` tasks, and each has its own thread."""
        self.processor, self.style, self.loop, self.starts = scheduler.processor, scheduler.processor.style, loop, starts
        self.schedule = Schedule(self.processor, scheduler.reader_size, len(starts), loop.is_halting)
        self.runner = ShareRunner(scheduler, self.schedule, loop, self.after_change)
        self.context = copy_context()  # each task gets a copy, whichever task starts it
        self.wakes = [self.style.event() for _ in starts]  # each ends a task's wait for a permit
        self.tasks: set[Task] = set()
        self.changed = self.style.event()  # wakes run()

    def add(self, messages: list[Message], tickets: Sequence[object]) -> None:
        queued = [Queued(self.processor.prepare(it), ticket) for it, ticket in zip(messages, tickets, strict=True)]
        for it in queued:
            it.job.has_other_tasks = True
        self.schedule.add(queued)
        self.after_change(None)

    async def run(self, on_tick: Callable[[], None]) -> None:
        """Starts the shares that become due with time. When the loop halts, it returns once the running tasks have ended."""
        try:
            while not self.loop.is_halting():
                on_tick()
                await self.style.wait(self.changed, min(self.start_tasks(None), TICK_SECONDS))
                self.changed.clear()
            while shares := self.schedule.running_shares():
                for it in shares:
                    self.wakes[it.slot].set()
                await self.style.wait(self.changed, TICK_SECONDS)
                self.changed.clear()
        finally:  # tasks are only left if this one is cancelled, at the shutdown_timeout
            for task in self.tasks.copy():
                task.cancel()

    def after_change(self, ended: Share | None) -> None:
        if self.start_tasks(ended) < math.inf or self.loop.is_halting():
            self.changed.set()

    def start_tasks(self, ended: Share | None) -> float:
        """Starts a task for each share that is due. Returns after how many seconds the next one is."""
        due, seconds = self.schedule.take_due(ended)
        for share in due:
            # The task gets a copy of the context in which it is started. Only one thread at a time can be in a context.
            task = self.context.copy().run(self.starts[share.slot], self.runner.run(share, self.wakes[share.slot]))
            self.tasks.add(task)
            task.add_done_callback(self.tasks.discard)
        return seconds
