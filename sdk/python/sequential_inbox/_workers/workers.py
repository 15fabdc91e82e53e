"""Runs the messages that the inbox has stored. One loop polls, and hands each idle worker a *share* of the result.

A *run* is the polled messages of one context, which one worker handles in order. A *suspect* is a message that was leased
during a crash. It has `alone` set, and no other poll of the process may start while it runs (W20).
"""

import logging
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable

from .._inbox.deadline import PROMPT_SECONDS
from .._inbox.errors import is_outage, sqlstate
from .._inbox.message import Message, Outcome
from .._processing.batch_size import BatchSize
from .._processing.batches import Batches
from .._processing.bulk import BULK_MESSAGES_PER_TASK, lists_or_batches
from .._processing.cancellation import Cancelled, WorkerState, current_worker
from .._processing.permits import Permit
from .._processing.policy import MAX_MESSAGES, is_bulk, unwrap_bulk
from .._processing.processor import Job, Processor
from .._styles.style import Event, Start, Task, join
from .backpressure import SECONDS_EACH, Backpressure
from .captured import Captured
from .gate import gate
from .leases import Leases, runs
from .names import Holder, Name, NameInUse, names
from .trickle import PAUSE_SECONDS, Flow, Trickle

FIRST_PAUSE_SECONDS = 0.01
OUTAGE_SECONDS = 1
SHARE_SECONDS = 1
# A poll may fetch at least this many messages of each context. With only one, a busy context would need a poll for every
# message (W19).
SHORTEST_RUN = 4
GATE_SECONDS = 0.02
TICK_SECONDS = 0.1
NOT_INSTALLED = "3F000", "42883"
NOT_ALLOWED = "42501"

type Process = Callable[[Message], Awaitable[Outcome]]

log = logging.getLogger("sequential_inbox")


class Workers:
    """One call of work(). If a subclass overrides process(), `process` calls that, so that it sees each single message."""

    def __init__(
        self, processor: Processor, process: Process, concurrency: int, stop: Event, size: BatchSize,
        backpressure: Backpressure, captured: Captured,
    ) -> None:
        self.processor, self.policy, self.style = processor, processor.policy, processor.style
        self.process, self.concurrency, self.stop = process, concurrency, stop
        self.size, self.backpressure, self.captured = size, backpressure, captured
        self.leases = Leases(processor)
        self.workers: set[WorkerState] = set()  # only the busy workers
        self.draining: set[WorkerState] = set()  # the busy workers that have a backlog, for which the broker's loop slows down
        self.trickle = Trickle(self.enough(), min(PAUSE_SECONDS, self.policy.poll_interval.total_seconds()))
        self.permits: list[Permit] = []  # one for each idle worker that the next poll is for
        self.permit_wake = self.style.event()  # ends the wait for a permit
        self.wake = self.style.event()  # is set when there may be something to poll
        self.stopping = self.style.event()
        self.pause = 0.0  # the wait after the last poll
        self.had_result = True
        self.may_have_missed = False  # whether no poll has begun since ask_for_fresh_poll()
        self.last_context: str | None = None  # of the message that was finished last
        self.has_failed = False
        self.reaches_inbox = False  # whether the last poll has succeeded, and no outage has shown since
        self.has_name = False
        self.has_leases = False  # true from just before a poll's COMMIT until the workers have its messages

    def enough(self) -> int:
        """Returns how many messages a poll must have, or it counts as short. A full list is never short."""
        return min(self.size.messages(), BULK_MESSAGES_PER_TASK) if is_bulk(self.policy) else 0

    def is_alive(self) -> bool:
        """Returns false after a fatal error, or if handlers that have outlived their lease hold everything up (W33).

        One such handler is enough if no message has finished for a lease: the other workers may be waiting for its
        connection.
        """
        overdue = sum(it.overdue_at < time.monotonic() for it in self.workers.copy())
        is_stuck = time.monotonic() > self.backpressure.finished_at + self.policy.lease.total_seconds()
        return not (self.has_failed or overdue >= self.concurrency or (overdue and is_stuck))

    def is_busy(self) -> bool:
        """Returns whether there is a backlog, for which the broker's loop should slow down."""
        return bool(self.draining) or self.trickle.follows_backlog or self.may_have_missed or self.had_result

    def ask_for_fresh_poll(self, contexts: list[str | None]) -> None:
        """If the workers have just finished a message of one of these contexts, they count as busy until their next poll ends.

        A poll skips a context while a message is being stored in it, so an earlier one may have found nothing in a long
        backlog (K1). A bulk handler's workers have their own answer to that, in trickle.py.
        """
        has_context = self.last_context is not None and self.last_context in contexts
        if has_context and not is_bulk(self.policy) and time.monotonic() < self.backpressure.finished_at + SECONDS_EACH:
            was_busy, self.may_have_missed = self.is_busy(), True
            if not was_busy:
                self.wake.set()

    def is_stopping(self) -> bool:
        return self.stop.is_set() or self.stopping.is_set()

    def holds_messages(self) -> bool:
        """Returns whether any leased message is still here.

        It checks the places in the order in which a message passes through them, so that it cannot miss one that is moving.
        """
        return self.has_leases or bool(self.workers or self.leases.owed)

    async def run(self) -> None:
        """Leaves all SQL to other threads or tasks, so that nothing delays the shutdown_timeout (W32)."""
        with self.style.workers(1 + self.concurrency) as start:
            poller, ended = start(self.poll_until_stopped(start)), self.style.event()
            poller.add_done_callback(lambda _: ended.set())
            try:
                await self.wait_until(lambda: poller.done() or self.stop.is_set(), ended, math.inf)
            finally:
                await self.shut_down(poller, ended)

    async def shut_down(self, poller: Task, ended: Event) -> None:
        self.stopping.set()
        self.permit_wake.set()
        self.wake.set()
        timeout = self.policy.shutdown_timeout
        await self.wait_until(poller.done, ended, math.inf if timeout is None else timeout.total_seconds())
        if poller.done():
            poller.result()
            return
        for worker in self.workers.copy():
            worker.cancel()
        # Wait until the cancelled workers have given their messages back. A poller that has no leases is not worth waiting
        # for: it may be waiting for a connection or a lock.
        await self.wait_until(lambda: poller.done() or not self.holds_messages(), ended, PROMPT_SECONDS)
        poller.cancel()
        for permit in self.permits.copy():  # a thread cannot be cancelled, and may hang in its poll
            permit.release()

    async def wait_until(self, condition: Callable[[], bool], ended: Event, seconds: float) -> None:
        """Checks the condition at each tick, because it cannot wait for the user's `stop`, which may be of the other style."""
        end = time.monotonic() + seconds
        while not condition() and time.monotonic() < end:
            await self.style.wait(ended, TICK_SECONDS)
            self.processor.handlers.running.report_overdue()

    async def poll_until_stopped(self, start: Start) -> None:
        try:
            while not self.is_stopping():
                if len(self.workers) == self.concurrency:
                    await self.sleep(math.inf)
                elif not await self.leases.settle():
                    self.reaches_inbox = False
                    gate.leave(self)  # this poller will not poll soon, so no suspect should wait for it
                    await self.style.wait(self.stopping, OUTAGE_SECONDS)
                elif seconds := self.trickle.seconds_left():
                    await self.sleep(seconds)
                elif not await self.get_permits():
                    self.release_permits()
                elif gate.enter(self):
                    await self.dispatch(start)
                    self.has_leases = False
                    self.release_permits()
                else:
                    self.release_permits()
                    await self.style.wait(self.stopping, GATE_SECONDS)
        except Exception:
            self.has_failed = True
            raise
        finally:
            self.release_permits()
            names.release(self.is_stopping)
            gate.leave(self)
            while self.workers:
                await self.sleep(math.inf)
        await self.leases.settle()

    async def get_permits(self) -> bool:
        """Waits for one permit of the pool, and adds those that are free, up to one for each idle worker.

        That comes before the poll, so that no lease runs during the wait. Returns false if work() is stopping, or if there
        are messages to give back first.
        """
        semaphore = self.processor.semaphore()
        self.permits.append(first := Permit(semaphore, self.policy, is_for_worker=True))
        if not first.is_granted():
            gate.leave(self)  # a suspect that holds the permit must not wait for this poll
        if not await first.wait(self.style, self.permit_wake, lambda: not (self.is_stopping() or self.leases.owed)):
            return False
        others = self.concurrency - len(self.workers) - 1
        self.permits += [Permit(semaphore, self.policy, is_for_worker=True) for _ in range(others)]
        self.release_permits(keep=max(len(set(semaphore.granted()).intersection(self.permits)), 1))
        return True

    def release_permits(self, keep: int = 0) -> None:
        while len(self.permits) > keep:
            self.permits.pop().release()

    async def sleep(self, seconds: float) -> None:
        """Waits for `wake`, but at most `seconds`. Whoever sets it has changed the state before, so check that afterwards."""
        await self.style.wait(self.wake, seconds)
        if self.wake.is_set():
            self.wake.clear()
            self.pause = min(self.pause, FIRST_PAUSE_SECONDS / 2)

    async def dispatch(self, start: Start) -> None:
        """Polls once, and starts a worker for each share of the result."""
        idle = len(self.permits)
        self.trickle.enough = self.enough()
        self.trickle.begin_poll()
        if self.may_have_missed:
            self.had_result, self.may_have_missed = True, False  # busy until this poll has ended
        try:
            due = await self.poll(idle)
            if due and due[0].message.alone and not gate.close():
                return await self.leases.give_back(due)
        finally:
            gate.leave(self)
        if due and due[0].message.alone:
            self.trickle.note_suspect()
        polled, contexts = contexts_of(due or []), runs(due or [])
        flow, lists = self.trickle.end_poll(polled), 1 if self.trickle.is_short(polled) else idle
        self.had_result = bool(due) and flow is Flow.BACKLOG
        self.release_permits(keep=min(len(contexts), lists))
        if not due:
            self.lengthen_pause()
            self.backpressure.wake_readers()
            return await (self.style.wait(self.stopping, OUTAGE_SECONDS) if due is None else self.sleep(self.pause))
        self.pause = 0
        if due[0].message.alone:
            return await self.run_suspect(start, due, flow)
        for share in spread(contexts, lists):
            self.start_worker(start, share, flow)
        if len(contexts) == 1 < idle:  # no other context was due, so the next poll would be empty
            self.lengthen_pause()
            await self.sleep(self.pause)

    def lengthen_pause(self) -> None:
        self.pause = min(max(2 * self.pause, FIRST_PAUSE_SECONDS), self.policy.poll_interval.total_seconds())

    async def poll(self, idle: int) -> list[Job] | None:
        """Returns None after a failure."""
        size = self.size.messages()
        try:
            if not self.has_name:
                await self.hold_name()
            due = await self.processor.poll(min(idle * size, MAX_MESSAGES), max(size, SHORTEST_RUN), self.accept_leases)
            self.reaches_inbox = True
            return [self.processor.prepare(it) for it in due]
        except Cancelled:
            return []
        except NameInUse:
            raise
        except Exception as error:
            self.reaches_inbox = False
            if sqlstate(error) in NOT_INSTALLED and not is_outage(error):
                raise RuntimeError(f"the inbox is not installed in the schema {self.policy.schema!r}") from error
            if sqlstate(error) == NOT_ALLOWED and not is_outage(error):  # a refused login has it too
                raise RuntimeError(f"the role may not poll the inbox in the schema {self.policy.schema!r}") from error
            log.warning("%s: cannot poll: %r", self.policy.name, error)
            return None

    def accept_leases(self) -> None:
        """Runs before a poll commits, and rolls it back if work() is stopping.

        It sets `has_leases` before it checks, so that shut_down() either waits for these leases, or they are rolled back.
        """
        self.has_leases = True
        if self.is_stopping():
            raise Cancelled

    async def hold_name(self) -> None:
        if not self.policy.test_pool:  # no other test sees the messages of this one's transaction
            name = Name(await self.processor.inbox.identify_database(), self.policy.schema, self.policy.name)
            handle = unwrap_bulk(self.policy.handle)
            names.hold(self.is_stopping, Holder(name, handle, self.captured.constants(handle)))
        self.has_name = True

    async def run_suspect(self, start: Start, due: list[Job], flow: Flow) -> None:
        """Runs a suspect once the other polls of the process have ended, and then lets them poll again.

        If a poll hangs for half a lease, the suspect is given back, because an expired lease would count as a crash. If the
        suspect's own handler hangs, the others may poll again after one lease.
        """
        polled_at, lease = time.monotonic(), self.policy.lease.total_seconds()
        try:
            while gate.has_polls() and time.monotonic() < polled_at + lease / 2 and not self.is_stopping():
                await self.style.wait(self.stopping, GATE_SECONDS)
            if gate.has_polls():
                return await self.leases.give_back(due)
            await join(self.style, self.start_worker(start, due, flow), polled_at + lease - time.monotonic())
        finally:
            gate.open()

    def start_worker(self, start: Start, share: list[Job], flow: Flow) -> Task:
        def end(_: object) -> None:
            permit.release()  # work_on() releases it too, but a task can be cancelled before it begins
            self.trickle.end_list(flow, contexts)
            self.draining.discard(worker)
            self.workers.remove(worker)
            self.wake.set()
            self.permit_wake.set()

        self.workers.add(worker := WorkerState(self.policy, can_be_cancelled=self.policy.shutdown_timeout is not None))
        if flow is Flow.BACKLOG:
            self.draining.add(worker)
        contexts = contexts_of(share)
        batches = lists_or_batches(self.processor, self.size, share, lambda it: self.process(it.message))
        permit = self.permits[-1]  # it stays in the list until the task has it, so that shut_down() can release it
        task = start(self.work_on(worker, batches, permit))
        self.permits.pop()
        task.add_done_callback(end)
        return task

    async def work_on(self, worker: WorkerState, share: Batches, permit: Permit) -> None:
        """Runs a share for about a second, and gives the rest back, so that idle workers can poll it (W38).

        The parts of a failed batch or list still run after that second, because the next poll would join them again.
        """
        end = time.monotonic() + SHARE_SECONDS
        current_worker.set(worker)  # each task has a context of its own
        with permit:
            while share.todo and not self.is_stopping():
                await self.step(worker, share)
                if time.monotonic() > end and not share.is_searching():
                    break
            await self.leases.give_back(share.todo)

    async def step(self, worker: WorkerState, share: Batches) -> None:
        worker.has_lost_connection = False
        try:
            finished = await share.step()
        except Cancelled:
            return
        except SystemExit:  # the handler has raised it, and its failure is recorded
            finished = [(share.todo.popleft(), "retry")]
        except Exception as error:
            run = pop_run(share.todo, share.todo.popleft())
            self.processor.log_failure(run[0].message, error, "the inbox could not be told")
            if is_outage(error):
                self.leases.remember(run, share.todo, worker.has_lost_connection)
                share.todo.clear()
            return
        if not finished:
            return
        for job, _ in finished:
            self.leases.forget(job)
        last, outcome = finished[-1]
        self.last_context = last.message.context
        self.backpressure.earn(len(finished))
        if outcome != "processed":
            rest = pop_run(share.todo, last)[1:]
            # The rest of the run cannot go on. A recorded failure has already ended the leases of its context. In all other
            # cases we give them back, including a subclass whose process() returns None.
            if outcome not in ("retry", "postponed", "dead_letter"):
                await self.leases.give_back(rest)


def contexts_of(jobs: list[Job]) -> list[str | None]:
    return [it.message.context for it in jobs]


def pop_run(todo: deque[Job], first: Job) -> list[Job]:
    """Returns `first`, and the following messages of its context, which it removes from `todo`."""
    run = [first]
    while todo and first.message.context is not None and todo[0].message.context == first.message.context:
        run.append(todo.popleft())
    return run


def spread(runs: list[list[Job]], workers: int) -> list[list[Job]]:
    """Divides whole runs among the workers, about evenly."""
    shares = runs[:workers]
    for run in runs[workers:]:
        min(shares, key=len).extend(run)
    return shares
