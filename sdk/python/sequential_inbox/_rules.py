"""The rules for one message. W1 and the like are their numbers in docs/clients.md."""

import inspect
import json
import logging
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import KW_ONLY, dataclass
from datetime import timedelta
from traceback import format_tb
from typing import Any, ClassVar, Generic, TypeVar
from weakref import WeakValueDictionary

from ._errors import decision, describe, lacks_character, sqlstate
from ._message import LONGEST, Message, Outcome, Permanent, Postpone
from ._running import Running
from ._styles import Event, Style, join
from ._transaction import Transaction
from ._values import NOT_TEXT, as_stored, content, envelope, wrong_type

Handler = TypeVar("Handler", bound=Callable[..., object])
Arguments = Mapping[str, object]

POLLED = 'id, context, payload, payload_text, type, "position", message_key, CAST(headers AS text), attempts, alone, message_id'
INVALID_MESSAGE = "22", "42704"  # prefixes of the SQLSTATEs that no redelivery can fix
READ_ONLY = "25006"

log = logging.getLogger("sequential_inbox")


@dataclass
class Rules(ABC, Generic[Handler]):
    name: str
    handle: Handler
    max_attempts: int = 10
    backoff: timedelta = timedelta(seconds=10)  # doubles with each failure
    lease: timedelta = timedelta(seconds=30)  # a polled message comes back this long after a crash
    _: KW_ONLY
    timeout: timedelta | None = None  # a handler that takes longer has failed
    schema: str = "inbox"

    _style: ClassVar[Style]

    def __post_init__(self) -> None:
        check_name("name", self.name)
        check_name("schema", self.schema)
        check_count("max_attempts", self.max_attempts, 2**31 - 1)
        check_duration("backoff", self.backoff, timedelta(0))
        check_duration("lease", self.lease, timedelta.resolution)
        if self.timeout is not None:
            check_duration("timeout", self.timeout, timedelta.resolution)
        if not callable(self.handle):
            raise wrong_type("handle", "a function", self.handle)
        if inspect.isgeneratorfunction(self.handle) or inspect.isasyncgenfunction(self.handle):
            raise TypeError("the handler must not be a generator, because calling one runs none of its body")
        self._running = Running()
        self._polled: WeakValueDictionary[int, Message] = WeakValueDictionary()  # by the object's identity
        self._sleepers: set[Event] = set()  # one for each call of work()

    @abstractmethod
    def _begin(self) -> AbstractAsyncContextManager[Transaction]:
        """Begins a new transaction, which the end of the block commits, or rolls back after an error."""

    async def _process(self, given: Message) -> Outcome:
        message = as_stored(given)
        is_polled = self._polled.get(id(given)) is given  # then the inbox has its content (W17)
        arguments = envelope(message) | ({} if is_polled else content(message))
        is_taken = False
        try:
            async with self._transaction() as transaction:
                if is_taken := await self._call(transaction, "inbox_take", arguments):
                    await self._handle_in_time(transaction, message)
                    await transaction.query(f"SELECT {self._function('inbox_done', {})}", {})
            return "processed" if is_taken else "not_taken"
        except BaseException as error:
            if isinstance(error, KeyboardInterrupt | GeneratorExit) or self._style.is_cancellation(error):
                raise  # not the message's fault, and it is not acknowledged
            if isinstance(request := decision(error), Postpone):
                return await self._postpone(arguments, request.delay)
            # If the take itself has failed, no handler ran, and no attempt is used (W10).
            outcome = await (self._fail(arguments, error) if is_taken else self._postpone(arguments, timedelta(seconds=1)))
            self._log(message, error, outcome)
            if isinstance(error, SystemExit):  # a signal handler may have raised it
                raise
            return outcome

    async def _put(self, given: Message) -> None:
        message = as_stored(given)
        arguments = envelope(message) | content(message)
        try:
            await self._commit("inbox_put", arguments)
        except Exception as error:
            if not (sqlstate(error) or "").startswith(INVALID_MESSAGE):
                raise
            self._log(message, error, await self._fail(arguments, error))
        for sleeper in self._sleepers.copy():
            sleeper.set()

    async def _poll(self, max_messages: int) -> list[Message]:
        policy = {"lease": self.lease, "max_attempts": self.max_attempts, "backoff": self.backoff}
        arguments = {"consumer": self.name, "max_messages": max_messages, "max_per_context": 1, **policy}
        async with self._transaction() as transaction:
            rows = await transaction.query(f"SELECT {POLLED} FROM {self._function('inbox_poll', arguments)}", arguments)
        due = [
            Message(id, context, payload, text, type, position, key, headers and json.loads(headers), *state)
            for id, context, payload, text, type, position, key, headers, *state in rows
        ]
        self._polled.update({id(it): it for it in due})
        return due

    async def _handle_in_time(self, transaction: Transaction, message: Message) -> None:
        if self.timeout is None:
            return await self._handle(transaction, message)

        async def failure() -> BaseException | None:
            try:
                await self._handle(transaction, message)
            except BaseException as error:  # if SystemExit escaped from a task, it would end the event loop
                return error
            return None

        with self._style.workers(1) as start:
            job = start(failure())
        try:
            await join(self._style, job, self.timeout.total_seconds())
        finally:
            if is_abandoned := not job.done():
                try:
                    await transaction.abort()
                finally:
                    job.cancel()
        if is_abandoned:
            raise TimeoutError(f"the handler has exceeded its timeout of {self.timeout.total_seconds():g} s")
        if (error := job.result()) is not None:
            raise error

    async def _handle(self, transaction: Transaction, message: Message) -> None:
        with self._running.track(self.name, message.id, self.lease):
            async with transaction.lend() as arguments:
                result = await self._style.call(self.handle, *arguments, message)
                if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):  # W3
                    raise TypeError(f"the handler returned a {type(result).__name__}, whose body has not run")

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
            result = await self._commit("inbox_record_failure", {**arguments, "error": text})
        except Exception as refusal:
            if not lacks_character(refusal):
                raise
            escaped = text.encode("ascii", "backslashreplace").decode()
            result = await self._commit("inbox_record_failure", {**arguments, "error": escaped})
        return to_outcome(result, "retry")

    async def _postpone(self, arguments: Arguments, delay: timedelta) -> Outcome:
        return to_outcome(await self._commit("inbox_postpone", {**arguments, "delay": delay}), "postponed")

    def _log(self, message: Message, error: BaseException, result: str) -> None:
        """Leaves out the error's text, which can quote the payload. inbox_messages.last_error has it."""
        kind, stack = sqlstate(error) or type(error).__name__, "".join(format_tb(error.__traceback__))
        log.warning("%s: message %r failed with %s: %s\n%s", self.name, message.id, kind, result, stack.rstrip())

    @asynccontextmanager
    async def _transaction(self) -> AsyncIterator[Transaction]:
        """Raises the block's error, even if the rollback fails too, or swallows it as psycopg does with its Rollback."""
        failure = None
        try:
            async with self._begin() as transaction:
                try:
                    yield transaction
                except BaseException as error:
                    failure = error
                    if sqlstate(error) == READ_ONLY:  # a demoted primary: only a new connection finds its successor
                        await transaction.abort()
                    raise
        except Exception:
            if failure is None:
                raise
        if failure is not None:
            raise failure

    async def _commit(self, function: str, arguments: Arguments) -> Any:
        async with self._transaction() as transaction:
            return await self._call(transaction, function, arguments)

    async def _call(self, transaction: Transaction, function: str, arguments: Arguments) -> Any:
        arguments = {"consumer": self.name, **arguments}
        return (await transaction.query(f"SELECT {self._function(function, arguments)}", arguments))[0][0]

    def _function(self, function: str, arguments: Arguments) -> str:
        schema = self.schema.replace('"', '""').replace("%", "%%")
        placeholders = ", ".join(f'"{name}" => %({name})s' for name in arguments)
        return f'"{schema}".{function}({placeholders})'


def to_outcome(result: str, if_retry: Outcome) -> Outcome:
    outcomes: dict[str, Outcome] = {"retry": if_retry, "dead_letter": "dead_letter", "ignored": "not_taken"}
    return outcomes[result]


def check_name(name: str, value: object) -> None:
    if not isinstance(value, str):
        raise wrong_type(name, "a string", value)
    if not value or NOT_TEXT.search(value):
        raise ValueError(f"{name} must be valid text and not empty, but is {value!r}")


def check_count(name: str, value: object, most: int) -> None:
    if isinstance(value, bool) or not isinstance(value, int):
        raise wrong_type(name, "an integer", value)
    if not 1 <= value <= most:
        raise ValueError(f"{name} must be between 1 and {most}, not {value}")


def check_duration(name: str, value: object, least: timedelta) -> None:
    if not isinstance(value, timedelta):
        raise wrong_type(name, "a timedelta", value)
    if not least <= value <= LONGEST:
        raise ValueError(f"{name} must be between {least} and 1,000 years, not {value}")
