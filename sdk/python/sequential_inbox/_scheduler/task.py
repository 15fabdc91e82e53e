"""Runs one share of the schedule (K1).

A task runs one transaction, and gives back whatever that has not finished, so that no message waits behind a slow one of
another key. Only the parts of a failed list stay with their task, because a later share would mix them with other messages.

A task has its share before it has a permit and a connection, because each of our transactions gets its own connection from
the pool. If it gets none, it gives the share back.
"""

import time
from collections.abc import Callable
from typing import Any, Protocol

from .._inbox.errors import lacks_sequence
from .._inbox.message import Outcome
from .._inbox.transaction import on_begin
from .._processing.permits import Caller
from .._processing.policy import is_bulk
from .._styles.style import Event
from .concurrency import is_without_connection
from .schedule import REPEAT_SECONDS, Schedule, Share
from .scheduler import Scheduler


class Loop(Protocol):
    """What the tasks need from the broker's loop. Any of them can call these methods, so none may wait."""

    halting: Event  # no further transaction may start

    def is_halting(self) -> bool:
        """Can be true a moment before `halting` is set."""

    def note_finished(self, tickets: list[Any], is_newest: bool) -> None:
        """The inbox has these messages. `is_newest` says that the first of them is the last one that the loop has added."""

    def warn_of_repeat(self, error: Exception) -> None: ...

    def fail(self, error: BaseException) -> None:
        """Sets `halting`, and raises the error when all has ended."""


class ShareRunner:
    def __init__(
        self, scheduler: Scheduler, schedule: Schedule, loop: Loop, after_change: Callable[[Share | None], None]
    ) -> None:
        """`after_change` starts the shares that have become due. It gets the share of a task that ends."""
        self.scheduler, self.schedule, self.loop, self.after_change = scheduler, schedule, loop, after_change
        self.processor, self.policy, self.style = schedule.processor, schedule.policy, schedule.processor.style
        # Tasks wait for the workers one after the other. Each wait has a time limit, so waits that ran side by side could
        # let the loop store faster than the workers drain.
        self.backpressure = self.style.lock()

    async def run(self, share: Share, wake: Event) -> None:
        """`wake` ends the wait for a permit."""
        try:
            try:
                await self.run_transactions(share, wake)
            except Exception as error:
                if lacks_sequence(error):
                    self.loop.fail(error)
                elif is_without_connection(error):
                    await self.pause_after_refusal(share, error)
                else:
                    self.schedule.set_aside(share, error)
                    self.report(error)
                    self.style.close_connections()  # Django would keep one that has broken
        except BaseException as error:  # if SystemExit escaped from a task, it would end the event loop
            self.loop.fail(error)
        finally:
            self.after_change(share)

    async def run_transactions(self, share: Share, wake: Event) -> None:
        """Runs one transaction, or all parts of a failed list.

        It also goes on after a SystemExit in a batch. The message that has raised it must run by itself before the process
        ends, because only that records a failure. Otherwise the message would end each new process too.
        """
        batches, has_lists = share.batches, is_bulk(self.policy)
        caller = Caller(self.schedule.semaphore, self.policy, self.style, may_skip=False)
        on_begin.set(share.note_begin)  # each task has a context of its own
        try:
            while batches.todo:
                with caller.new_permit() as permit:
                    if not await caller.acquire(permit, wake, lambda: not self.loop.is_halting()):
                        return
                    start, first = time.perf_counter(), batches.todo[0]
                    first.has_conflicted = False
                    outcomes = [it for _, it in await caller.run(permit, batches.step())]
                goes_back_whole = has_lists and first.has_conflicted and self.schedule.note_conflict(share)
                self.schedule.note_speed(share, outcomes, max(time.perf_counter() - start, 0.001))  # tests freeze clocks
                if outcomes:
                    await self.yield_to_workers(share, outcomes)
                    self.loop.note_finished(*self.schedule.finish(share, len(outcomes)))
                share.is_in_transaction = False
                if not (batches.exit or (has_lists and batches.is_searching() and not goes_back_whole)):
                    return
                self.after_change(None)
        finally:
            share.is_in_transaction = False
            if batches.exit:
                raise batches.exit

    async def yield_to_workers(self, share: Share, outcomes: list[Outcome]) -> None:
        """Lets busy workers catch up with the messages that were stored (W31).

        The next messages of their keys wait meanwhile, and the others go on.
        """
        if "not_taken" not in outcomes:
            return await self.scheduler.tell_workers(outcomes)
        contexts = [it.message.job.message.context for it in share.entries]
        for workers in self.scheduler.works.copy():
            workers.ask_for_fresh_poll(contexts)
        async with self.backpressure:
            await self.scheduler.tell_workers(outcomes)

    async def pause_after_refusal(self, share: Share, error: Exception) -> None:
        """The task has got no connection."""
        message = share.entries[0].message.job.message
        refused_at = self.schedule.give_back(share)
        self.after_change(None)
        self.style.close_connections()
        await self.style.wait(self.loop.halting, REPEAT_SECONDS)
        if self.schedule.confirm_outage(refused_at):
            span = self.processor.span(message)
            span.fail(error)
            span.end("error")
            self.report(error)

    def report(self, error: Exception) -> None:
        if self.schedule.is_warning_due():
            self.loop.warn_of_repeat(error)
