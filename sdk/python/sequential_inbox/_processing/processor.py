"""Processes, stores and polls single messages."""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum, auto
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from .._inbox.calls import Inbox
from .._inbox.deadline import Deadline
from .._inbox.errors import (
    DISK_FULL,
    CommitWaits,
    ForeignTransaction,
    NoTest,
    decision,
    got_no_connection,
    is_conflict,
    is_invalid,
    is_lost,
    is_refusal,
    is_transient,
    kind_and_stack,
    log_text,
    note_record,
    sqlstate,
    stricter_isolation,
)
from .._inbox.isolation import Isolation
from .._inbox.message import Message, Outcome, Postpone
from .._inbox.transaction import Arguments, Database
from .._inbox.values import as_stored, content, envelope
from .._styles.style import Style
from .cancellation import Cancelled, caller_of, worker_of
from .handler import HandlerRunner
from .list_length import ListLength
from .permits import Semaphore, semaphore_of
from .policy import Policy
from .suspects import Mark, TakenSuspect, current_mark
from .telemetry import Span, with_trace
from .turns import Turns
from .variables import Variables, variables_of, with_variables

# A delay of 0 would only end the lease, and the message would run again at once, in a busy loop (W9).
SHORTEST_DELAY = timedelta(milliseconds=100)
OUTAGE_DELAY = timedelta(seconds=1)

log = logging.getLogger("sequential_inbox")


@dataclass
class Search:
    """A bulk handler's list has failed, and its parts now run again, to find the bad message."""

    reason: str  # the SQLSTATE, or the error's class
    left: int  # how many messages of the list have not succeeded since


@dataclass
class Job:
    """A message whose values are checked, with the state that its attempts in batches and lists have left."""

    message: Message  # as the handler sees it
    arguments: Arguments
    is_polled: bool  # the inbox already has a polled message's content, so `arguments` leaves it out (W17)
    runs_alone: bool  # needs a transaction of its own
    isolation: Isolation | None  # the consumer's, or a stricter one that the handler has asked for outside of a list
    variables: Variables | None  # the context variables that `identify` has set
    mark: Mark | None  # says that it must be stored instead of being run
    ends_part: bool = False  # is the last message of a part of a failed list, so the next list ends here
    hints: int = 0  # how often its lists were split only at the message that an error has named
    search: Search | None = None  # the one that its last failed list has started
    has_met_outage: bool = False  # whether a list with this message has failed in an outage
    has_conflicted: bool = False  # whether its last transaction has met a deadlock or a serialization failure
    has_other_tasks: bool = False  # whether other tasks can run it if its own task gets no connection

    def order_keys(self) -> list[tuple[str, str]]:
        """Messages that have one of these keys in common must run one after the other.

        The id also counts across contexts. Otherwise a race would decide which message is the duplicate, or the second
        would find the handler of the first still running (W21). Messages without an id have none in common.
        """
        keys = ("context", self.message.context), ("id", self.message.id or None)
        return [(name, it) for name, it in keys if it is not None]

    def forget_lists(self) -> None:
        """Removes what failed lists have noted, because the message's next list will have other messages."""
        self.ends_part, self.hints, self.search, self.has_met_outage = False, 0, None, False

    def is_handed_over(self, error: BaseException) -> bool:
        """Returns whether the error only means that this task has got no connection, so that another one runs the message."""
        return self.has_other_tasks and got_no_connection(error)

    def stays_untouched(self, error: BaseException) -> bool:
        """Returns whether an error from before the handler is raised as it is, without an attempt to store the message."""
        return self.is_handed_over(error) or isinstance(error, ForeignTransaction)


class Stage(Enum):
    """How far a message's transaction has come. If inbox_take() returns false, the COMMIT still counts as TAKE."""

    TAKE = auto()
    HANDLER = auto()
    DONE = auto()
    COMMIT = auto()


class Processor:
    """Its public attributes are what the batches and lists of one consumer share with its single messages."""

    def __init__(self, policy: Policy[Any], inbox: Inbox, database: Database, style: Style) -> None:
        self.policy, self.inbox, self.style, self._database = policy, inbox, style, database
        self.handlers = HandlerRunner(policy, style)
        self.has_logged_batches = False
        # The messages that this consumer has polled, by id().
        self._polled: WeakValueDictionary[int, Message] = WeakValueDictionary()
        # For each reason, the first failed list whose messages have then all succeeded. Only that one is logged.
        self.vain_searches: dict[str, Search] = {}
        self.list_length = ListLength(self.policy.batch_size)
        # The application has not chosen its concurrency for an isolation level that the client has raised.
        self.turns = Turns(self.style)

    def pool_size(self) -> float:
        return self._database.pool_size()

    def semaphore(self) -> Semaphore:
        """Returns the pool's semaphore. It looks the pool up each time, because an application can resize or replace it."""
        semaphore = semaphore_of(self._database.pool_key())
        if self.policy.concurrency > 1:
            semaphore.fit(self.pool_size())
        return semaphore

    def prepare(self, given: Message) -> Job:
        message = as_stored(given)
        is_polled = self._polled.get(id(given)) is given
        arguments = envelope(message) | ({} if is_polled else content(message))
        # If an override passes a message on to another consumer, that may have no workers to run it.
        mark = mark if (mark := current_mark.get()) and caller_of(self.policy) and not is_polled else None
        return Job(message, arguments, is_polled, message.alone, self.policy.isolation, variables_of(given), mark)

    def span(self, subject: Message | list[Message]) -> Span:
        return Span(self.policy.name, subject, is_worker=worker_of(self.policy) is not None)

    async def deliver(self, job: Job) -> Outcome:
        return await with_variables(job.variables, self._deliver_in_span(job))

    async def _deliver_in_span(self, job: Job) -> Outcome:
        span, outcome = self.span(job.message), None
        try:
            with span:
                while outcome is None:
                    attempt = partial(self._take_and_handle, job, span)
                    outcome = await (attempt() if job.isolation == self.policy.isolation else self.turns.run(attempt))
        except BaseException as error:
            if job.is_handed_over(error):
                span.end("repeated")
            else:
                span.fail(error)
                span.end("error")
            note_record(error, job.message.headers)
            raise
        span.end(outcome)
        return outcome

    async def _take_and_handle(self, job: Job, span: Span) -> Outcome | None:
        """Returns None if the transaction must run again, at the isolation level that the handler has asked for."""
        message, arguments = job.message, with_trace(job.arguments)
        deadline, stage = self.inbox.transactions.deadline(), Stage.TAKE
        try:
            async with self.inbox.transactions.run(deadline, job.isolation) as transaction:
                if is_taken := await self.inbox.take(transaction, arguments):
                    if job.mark:
                        raise TakenSuspect
                    stage = Stage.HANDLER
                    await self.handlers.run(transaction, [message], in_batch=False)
                    stage = Stage.DONE
                    await self.inbox.done(transaction)
                    stage = Stage.COMMIT
            if job.isolation != self.policy.isolation:
                self.turns.note_success()
            return "processed" if is_taken else "not_taken"
        except TakenSuspect:
            await self.store_suspects([job])
            return "not_taken"
        except BaseException as error:
            if self.is_interruption(error) or (stage is Stage.TAKE and job.stays_untouched(error)):
                raise
            if level := stricter_isolation(error, job.isolation):
                job.isolation = level
                return None
            is_outage = is_blameless(error, stage, deadline)
            if stage is not Stage.TAKE and not is_outage:
                self.list_length.after_failure()
            if delay := requested_delay(error):
                return await self.inbox.postpone(arguments, delay)
            span.fail(error)
            job.has_conflicted = is_conflict(error)
            if job.isolation != self.policy.isolation:
                self.turns.note_failure(error)
            if is_outage:
                outcome = await self.inbox.postpone(arguments, OUTAGE_DELAY)
            elif stage is Stage.TAKE and not (job.is_polled or is_invalid(error)):
                raise
            else:
                if worker := worker_of(self.policy):
                    worker.has_lost_connection = any(it and is_lost(it) for it in (error, error.__context__))
                outcome = await self.inbox.record_failure(arguments, error)
            self.log_failure(message, error, outcome)
            if isinstance(error, SystemExit):  # it may come from a signal handler, so it must not be swallowed
                raise
            return outcome

    async def store(self, given: Message, within: object) -> None:
        message = as_stored(given)
        arguments = with_trace(envelope(message) | content(message))
        if within is None:
            await self._put(message, arguments)
        else:  # an error aborts the caller's transaction, so it is the caller's to handle
            await self.inbox.put_within(within, arguments)

    async def store_suspects(self, jobs: list[Job]) -> None:
        """Stores all messages of a transaction after TakenSuspect, because its rollback has also undone their buffering."""
        for job in jobs:
            try:
                is_new = await self._put(job.message, with_trace(job.arguments))
            except Exception as error:
                note_record(error, job.message.headers)
                raise
            if is_new and job.mark:
                job.mark()

    async def _put(self, message: Message, arguments: Arguments) -> bool:
        """Returns true if it has committed a new message that the workers will run."""
        try:
            return await self.inbox.put_alone(arguments)
        except Exception as error:
            if not is_invalid(error):
                raise
            self.log_failure(message, error, await self.inbox.record_failure(arguments, error))
            return False

    async def poll(
        self, max_messages: int, max_per_context: int = 1, accept: Callable[[], None] | None = None
    ) -> list[Message]:
        due = await self.inbox.lease(max_messages, max_per_context, accept)
        self._polled.update({id(it): it for it in due})
        return due

    def is_interruption(self, error: BaseException) -> bool:
        """Returns whether the error comes from outside the message, as Ctrl-C or a shutdown does.

        Such an error is raised instead of recorded, so the message is not acknowledged.
        """
        return isinstance(error, KeyboardInterrupt | GeneratorExit | Cancelled | NoTest) or self.style.is_cancellation(error)

    def log_failure(self, message: Message, error: BaseException, result: str) -> None:
        """The warning leaves out the error's text, which can quote the payload. inbox_messages.last_error has it."""
        kind, stack = kind_and_stack(error)
        log.warning("%s: message %r failed with %s: %s\n%s", self.policy.name, message.id, kind, result, stack)
        log_text(self.policy.name, f"message {message.id!r}", error)


def is_blameless(error: BaseException, stage: Stage, deadline: Deadline) -> bool:
    """Returns whether the failure is an outage or an interrupted take, which uses no attempt (W10)."""
    if decision(error):
        return False
    if deadline.has_passed or sqlstate(error) == DISK_FULL:
        return True
    match stage:
        case Stage.TAKE:
            return is_transient(error)
        case Stage.HANDLER:
            return False
        case Stage.DONE:
            return is_refusal(error)
        # COMMIT runs the handler's deferred triggers, which may exhaust a resource at each attempt. Such an error must
        # therefore count.
        case Stage.COMMIT:
            return isinstance(error, CommitWaits)


def requested_delay(error: BaseException) -> timedelta | None:
    request = decision(error)
    return max(request.delay, SHORTEST_DELAY) if isinstance(request, Postpone) else None
