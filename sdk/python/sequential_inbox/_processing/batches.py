"""Lets several messages share a transaction (W34 to W37).

A batch is only a shortcut. If anything goes wrong, it is rolled back, and the message to blame runs again in a transaction
of its own, where its failure can be recorded.
"""

import logging
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from itertools import accumulate, compress, islice, takewhile

from .._inbox.errors import log_text, sqlstate
from .._inbox.message import Outcome
from .._inbox.transaction import Arguments, Transaction
from .._inbox.values import content, payload_size
from .batch_size import SMALLEST, BatchSize
from .processor import Job, Processor
from .suspects import TakenSuspect
from .telemetry import Span, with_trace
from .variables import with_variables

MAX_PAYLOAD_BYTES = 4 * 2**20
FALLS_TO_LOG = 3
SLOW_HANDLER_SECONDS = 0.018  # just below the lock_timeout of 20 ms that a batch runs with

type Single = Callable[[Job], Awaitable[Outcome]]
# Runs between two transactions, and returns false to stop. Its argument says whether the last one has finished a message.
type BetweenSteps = Callable[[bool], Awaitable[bool]]

log = logging.getLogger("sequential_inbox")


class Unfit(Exception):
    """Rolls a batch back, because a handler may have behaved differently than in a transaction of its own."""


class Batches:
    """Works through the messages in `todo`, in order. `process` runs one message in a transaction of its own."""

    def __init__(self, processor: Processor, size: BatchSize, todo: Iterable[Job], process: Single) -> None:
        self.processor, self.policy, self.inbox = processor, processor.policy, processor.inbox
        self.size, self.todo, self.process = size, deque(todo), process
        self.outcomes: list[Outcome] = []  # those that run() has got so far, also if it is stopped or raises
        self.exit: SystemExit | None = None  # a SystemExit from a batch, which run() raises only at its end

    async def run(self, between_steps: BetweenSteps | None = None) -> list[Outcome]:
        try:
            while self.todo:
                finished = await self.step()
                self.outcomes += [outcome for _, outcome in finished]
                if self.todo and between_steps and not await between_steps(bool(finished)):
                    break
        finally:
            if self.exit:  # the SystemExit may come from a signal handler, so it must not be swallowed
                raise self.exit
        return self.outcomes

    async def step(self) -> list[tuple[Job, Outcome]]:
        """Runs one transaction, and moves its messages from `todo` to the result.

        If a batch fails, or this method raises, the messages stay in `todo`.
        """
        group = self.next_group()
        outcomes = await self.run_together(group) if group else [await self.run_single(self.todo[0])]
        return [(self.todo.popleft(), it) for it in outcomes]

    def is_searching(self) -> bool:
        """Returns whether a failed transaction has left messages whose outcome is still open."""
        return any(it.runs_alone or it.ends_part for it in self.todo)

    def leading(self) -> list[Job]:
        return list(takewhile(lambda it: not it.runs_alone, islice(self.todo, self.size.messages())))

    def next_group(self) -> list[Job]:
        """Returns the messages that share the next transaction, or none if the next message runs by itself."""
        group = self.leading()
        if len(group) >= SMALLEST:
            group = within_payload_limit(group)
        return group if len(group) >= SMALLEST else []

    async def run_single(self, job: Job) -> Outcome:
        start = time.monotonic()
        outcome = await self.process(job)
        if outcome in ("processed", "not_taken"):
            self.size.after_single(time.monotonic() - start)
        return outcome

    async def run_together(self, group: list[Job]) -> list[Outcome]:
        """Returns no outcomes if the batch was rolled back. The messages to blame are then marked as `runs_alone`."""
        processor, policy, start, generation = self.processor, self.policy, time.monotonic(), self.size.generation
        deadline, to_blame, reached = self.inbox.transactions.deadline(), group, len(group)
        spans: dict[int, Span] = {}  # by the index in the group
        has_begun = False
        try:
            async with self.inbox.transactions.run(deadline, policy.isolation) as transaction:
                has_begun = True
                taken, own_lock_timeout = await self.inbox.take_batch(transaction, arrays(group))
                refuse_suspects(group, taken)
                for index, job in compress(enumerate(group), taken):
                    to_blame, reached, spans[index] = [job], index + 1, processor.span(job.message)
                    with spans[index]:
                        await with_variables(job.variables, self.handle(transaction, job))
                to_blame, reached = group, len(group)
                if any(taken):  # COMMIT runs deferred triggers, which must not meet the batch's short lock_timeout
                    await self.inbox.done(transaction, own_lock_timeout)
        except TakenSuspect:
            return await self.store(group)
        except BaseException as error:
            if processor.is_interruption(error):
                for span in spans.values():
                    span.fail(error)
                    span.end("error")
                raise
            for span in spans.values():
                span.end("repeated")
            if not has_begun and group[0].stays_untouched(error):
                raise
            if isinstance(error, SystemExit):
                self.exit = error
            for it in to_blame:
                it.runs_alone = True
            self.size.after_failed_batch(reached, time.monotonic() - start, generation)
            self.log(str(error) if isinstance(error, Unfit) else sqlstate(error) or type(error).__name__)
            log_text(policy.name, "a batch", error)
            return []
        self.size.after_batch(len(group), time.monotonic() - start, generation)
        outcomes: list[Outcome] = ["processed" if it else "not_taken" for it in taken]
        for index, (job, outcome) in enumerate(zip(group, outcomes, strict=True)):
            (spans.get(index) or processor.span(job.message)).end(outcome)
        return outcomes

    async def store(self, group: list[Job]) -> list[Outcome]:
        await self.processor.store_suspects(group)
        for it in group:
            self.processor.span(it.message).end("not_taken")
        return ["not_taken"] * len(group)

    async def handle(self, transaction: Transaction, job: Job) -> None:
        start = time.monotonic()
        await self.processor.handlers.run(transaction, [job.message], in_batch=True)
        if not transaction.is_intact():  # the next handler would fail, or write outside the transaction
            raise Unfit("a handler that has ended the transaction, or swallowed an SQL error")
        if time.monotonic() - start >= SLOW_HANDLER_SECONDS:  # the handler may have swallowed a lock_timeout (W41)
            raise Unfit("a handler that has taken 18 ms or more")

    def log(self, reason: str) -> None:
        log.info("%s: a batch is rolled back after %s", self.policy.name, reason)
        if self.size.falls >= FALLS_TO_LOG and not self.processor.has_logged_batches:
            self.processor.has_logged_batches = True
            log.warning("%s: batches keep failing, and are now seldom tried: the last one after %s", self.policy.name, reason)


def refuse_suspects(group: list[Job], taken: list[bool]) -> None:
    if any(it.mark for it in compress(group, taken)):
        raise TakenSuspect


def within_payload_limit(group: list[Job]) -> list[Job]:
    return group[: sum(it <= MAX_PAYLOAD_BYTES for it in accumulate(payload_size(it.message) for it in group))]


def arrays(group: list[Job]) -> Arguments:
    """Returns the arguments of inbox_take_batch().

    That function takes the content of all messages or of none. The inbox already has the content of a polled message, so it
    is left out if all messages are polled.
    """
    names = {"id": "ids", "context": "contexts", "type": "types", "position": "positions"}
    rows = [it.arguments for it in group]
    if not all(it.is_polled for it in group):
        names |= {"payload": "payloads", "payload_text": "payload_texts", "message_key": "message_keys", "headers": "headers"}
        rows = [{**it.arguments, **content(it.message)} if it.is_polled else with_trace(it.arguments) for it in group]
    columns = {plural: [it.get(name) for it in rows] for name, plural in names.items()}
    # `payloads` is passed even if all are NULL. That means tombstones, whereas a missing array means that the content is
    # omitted.
    return {name: it for name, it in columns.items() if name in ("ids", "payloads") or it.count(None) < len(it)}
