"""The rules for one message. W1 and the like are their numbers in docs/clients.md."""

import inspect
import json
import logging
import math
import time
from copy import copy, deepcopy
from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from weakref import WeakValueDictionary

from ._calls import LOCAL_COMMIT, Arguments, Calls
from ._deadline import PROMPT_SECONDS
from ._errors import DISK_FULL, READ_ONLY, decision, describe, is_lost, kind_and_stack, lacks_character, sqlstate
from ._message import Message, Outcome, Permanent, Postpone
from ._policy import Handler
from ._running import Running
from ._telemetry import Attempt, with_trace
from ._transaction import Transaction
from ._values import as_stored, content, envelope
from ._worker import Cancelled, Worker, current_worker, working_as

# A text payload comes only as text: its bytes would add twice its size, in hexadecimal.
POLLED = """id, context, nullif(payload, convert_to(payload_text, 'UTF8')), payload_text, type, "position", message_key,
    CAST(headers AS text), attempts, alone, message_id"""
INVALID_MESSAGE = "22", "42704"  # prefixes of the SQLSTATEs that no redelivery can fix
SHORTEST_DELAY = timedelta(milliseconds=100)  # 0 would give the message back, and it would stay at the front (W9)
OUTAGE_DELAY = timedelta(seconds=1)

log = logging.getLogger("sequential_inbox")


@dataclass
class Delivery:
    """A message whose values are checked."""

    message: Message  # as the handler sees it
    arguments: Arguments
    is_polled: bool  # then the inbox has its content, and the arguments have not (W17)
    runs_by_itself: bool  # and not in a batch


class Rules(Calls[Handler]):
    _missed_polls = 0  # in a row
    _has_logged_batches = False

    def __post_init__(self) -> None:
        super().__post_init__()
        self._running = Running()
        self._polled: WeakValueDictionary[int, Message] = WeakValueDictionary()  # by the object's identity

    def _prepare(self, given: Message) -> Delivery:
        message = as_stored(given)
        is_polled = self._polled.get(id(given)) is given
        return Delivery(message, envelope(message) | ({} if is_polled else content(message)), is_polled, message.alone)

    def _attempt(self, message: Message) -> Attempt:
        return Attempt(self.name, message, is_worker=self._worker() is not None)

    async def _deliver(self, delivery: Delivery) -> Outcome:
        attempt = self._attempt(delivery.message)
        try:
            with attempt.as_current():
                outcome = await self._take_and_handle(delivery.message, with_trace(delivery.arguments), attempt)
        except BaseException as error:
            attempt.fail(error)
            attempt.end("error")
            raise
        attempt.end(outcome)
        return outcome

    async def _take_and_handle(self, message: Message, arguments: Arguments, attempt: Attempt) -> Outcome:
        deadline, is_taken, is_handled = self._deadline(), False, False
        try:
            async with self._transaction(deadline, self.isolation) as transaction:
                [is_taken] = await self._call(transaction, "inbox_take", arguments, self._patience())
                if is_taken:
                    await self._handle_in_time(transaction, message, in_batch=False)
                    is_handled = True
                    await self._done(transaction)
            return "processed" if is_taken else "not_taken"
        except BaseException as error:
            if self._is_interruption(error):
                raise
            if delay := requested_delay(error):
                return await self._postpone(arguments, delay)
            attempt.fail(error)
            is_outage = deadline.has_passed or sqlstate(error) == DISK_FULL or (is_handled and sqlstate(error) == READ_ONLY)
            if not is_taken or (is_outage and not decision(error)):  # that uses no attempt (W10)
                outcome = await self._postpone(arguments, OUTAGE_DELAY)
            else:
                if worker := self._worker():
                    worker.has_lost_connection = any(it and is_lost(it) for it in (error, error.__context__))
                outcome = await self._fail(arguments, error)
            self._log(message, error, outcome)
            if isinstance(error, SystemExit):  # a signal handler may have raised it
                raise
            return outcome

    async def _store(self, given: Message, within: object) -> None:
        message = as_stored(given)
        arguments = with_trace(envelope(message) | content(message))
        if within is not None:  # an error aborts the caller's transaction, so it is the caller's to handle
            arguments = {"consumer": self.name, **arguments}
            return await self._execute_within(within, f"SELECT {self._function('inbox_put', arguments)}", arguments)
        try:
            await self._insist("inbox_put", arguments, self._patience())
        except Exception as error:
            if not (sqlstate(error) or "").startswith(INVALID_MESSAGE):
                raise
            self._log(message, error, await self._fail(arguments, error))

    async def _poll(self, max_messages: int, max_per_context: int = 1) -> list[Message]:
        policy = {"lease": self.lease, "max_attempts": self.max_attempts, "backoff": self.backoff}
        arguments = {"consumer": self.name, "max_messages": max_messages, "max_per_context": max_per_context, **policy}
        # The subquery runs first, whatever the poll returns.
        sql = f"SELECT {POLLED} FROM {self._function('inbox_poll', arguments)} WHERE (SELECT {LOCAL_COMMIT}) IS NOT NULL"
        deadline, seconds = self._deadline(), (self.lease.total_seconds() + PROMPT_SECONDS) * 2**self._missed_polls
        try:
            async with self._transaction(deadline, is_local=True) as transaction:
                rows = await self._query(transaction, sql, arguments, seconds)
        finally:
            self._missed_polls = self._missed_polls + 1 if deadline.now > seconds else 0
        due = [to_message(*it) for it in rows]
        self._polled.update({id(it): it for it in due})
        return due

    async def _handle_in_time(self, transaction: Transaction, message: Message, in_batch: bool) -> None:
        worker = self._worker() or Worker(self)  # nobody cancels the second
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

    async def _handle_as_job(self, transaction: Transaction, message: Message, in_batch: bool, worker: Worker) -> None:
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
        with self._running.track(self.name, message, self.lease), working_as(None):
            async with transaction.lend(message, in_batch) as arguments:
                result = await self._style.call(self.handle, *arguments, message)
                if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):  # W3
                    raise TypeError(f"the handler returned a {type(result).__name__}, whose body has not run")

    async def _done(self, transaction: Transaction, setting: str = "") -> None:
        await self._query(transaction, f"SELECT {setting and f'{setting}, '}{self._function('inbox_done', {})}", {})
        transaction.deadline.commit_seconds = self._patience()  # COMMIT runs the handler's deferred triggers

    async def _fail(self, arguments: Arguments, error: BaseException) -> Outcome:
        is_permanent = isinstance(decision(error), Permanent)
        arguments = {
            **arguments,
            "max_attempts": 1 if is_permanent else self.max_attempts,
            "backoff": self.backoff,
            "sqlstate": None if is_permanent else sqlstate(error),  # a conflict would be retried
        }
        text = describe(error)
        try:
            result = await self._commit("inbox_record_failure", {**arguments, "error": text}, self._patience())
        except Exception as refusal:
            if not lacks_character(refusal):
                raise
            escaped = text.encode("ascii", "backslashreplace").decode()
            result = await self._commit("inbox_record_failure", {**arguments, "error": escaped}, self._patience())
        return to_outcome(result, "retry")

    async def _postpone(self, arguments: Arguments, delay: timedelta) -> Outcome:
        return to_outcome(await self._commit("inbox_postpone", {**arguments, "delay": delay}, self._patience()), "postponed")

    def _worker(self) -> Worker | None:
        """Returns the caller, if it is one of this consumer's workers."""
        worker = current_worker.get()
        return worker if worker and worker.consumer is self else None

    def _patience(self) -> float:
        """Returns the deadline of a statement that may rightly wait for a handler, such as that of a duplicate (W28)."""
        return self.lease.total_seconds() + PROMPT_SECONDS if self._worker() else math.inf

    def _is_interruption(self, error: BaseException) -> bool:
        """Such an error is not the message's fault. It is passed on, so the message is not acknowledged."""
        return isinstance(error, KeyboardInterrupt | GeneratorExit | Cancelled) or self._style.is_cancellation(error)

    def _log(self, message: Message, error: BaseException, result: str) -> None:
        """Leaves out the error's text, which can quote the payload. inbox_messages.last_error has it."""
        kind, stack = kind_and_stack(error)
        log.warning("%s: message %r failed with %s: %s\n%s", self.name, message.id, kind, result, stack)


def requested_delay(error: BaseException) -> timedelta | None:
    request = decision(error)
    return max(request.delay, SHORTEST_DELAY) if isinstance(request, Postpone) else None


def to_message(
    id: str, context: str, payload: Any, text: str | None, type: str, position: int, key: Any, headers: Any, *state: Any
) -> Message:
    """Takes a row of POLLED. psycopg2 returns bytea as a memoryview."""
    payload, key = (None if it is None else bytes(it) for it in (payload, key))
    if payload is None and text is not None:
        payload = text.encode()
    return Message(id, context, payload, text, type, position, key, headers and json.loads(headers), *state)


def to_outcome(result: str, if_retry: Outcome) -> Outcome:
    outcomes: dict[str, Outcome] = {"retry": if_retry, "dead_letter": "dead_letter", "ignored": "not_taken"}
    return outcomes[result]
