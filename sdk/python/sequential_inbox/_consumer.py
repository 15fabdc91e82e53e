"""The consumers' public methods, for threads and for asyncio, and the parts behind them.

The module of each driver or ORM derives its consumers from Blocking or Async, and gives them a Database.
"""

import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from dataclasses import fields
from typing import TYPE_CHECKING, Any, ClassVar, Self

from ._inbox.calls import Inbox
from ._inbox.message import Message, Outcome
from ._inbox.transaction import Database, Transactions
from ._processing.policy import MAX_MESSAGES, AnyHandler, Policy, check_count, unwrap_bulk
from ._processing.processor import Processor
from ._scheduler.scheduler import Scheduler
from ._styles.style import Event, Style
from ._styles.tasks import Tasks
from ._styles.threads import Threads, finish
from ._workers.captured import Captured
from ._workers.signals import stop_for_work
from ._workers.workers import Process, Workers

OPTIONS = [it.name for it in fields(Policy)]
ARGUMENTS = [*OPTIONS, "pool", "engine"]


class Parts:
    """The objects that do one consumer's work."""

    def __init__(self, policy: Policy[Any], database: Database, style: Style) -> None:
        self.policy, self.database, self.style = policy, database, style
        self.inbox = Inbox(policy, Transactions(policy, database, style))
        self.processor = Processor(policy, self.inbox, database, style)
        self.scheduler = Scheduler(self.processor)
        self.captured = Captured(unwrap_bulk(policy.handle))
        # Each running kafka.consume() adds a function that says whether its `identify` hangs, and one whether it can read.
        self.stall_checks: set[Callable[[], bool]] = set()
        self.ready_checks: set[Callable[[], bool]] = set()

    def is_alive(self) -> bool:
        return any(it.is_alive() for it in self.scheduler.works.copy()) and not any(it() for it in self.stall_checks.copy())

    def is_ready(self) -> bool:
        loops = self.ready_checks.copy()
        return bool(loops) and all(it() for it in loops) and any(it.reaches_inbox for it in self.scheduler.works.copy())

    async def work(self, process: Process, concurrency: int, given: Event | None) -> None:
        check_count("concurrency", concurrency, MAX_MESSAGES)
        scheduler = self.scheduler
        with stop_for_work() if given is None else nullcontext(given) as stop:
            size, backpressure = scheduler.workers_size, scheduler.backpressure
            scheduler.works.add(work := Workers(self.processor, process, concurrency, stop, size, backpressure, self.captured))
            try:
                await work.run()
            finally:
                scheduler.works.remove(work)


class AnyStyle[Handler: AnyHandler](Policy[Handler], ABC):
    """What Blocking and Async share."""

    _style: ClassVar[Style]

    def __post_init__(self) -> None:
        super().__post_init__()
        for it in fields(self):
            if it.name in ARGUMENTS and isinstance(getattr(type(self), it.name, None), property):
                raise TypeError(f"{it.name} is read only once, so it cannot be a property: make a consumer for each value")
        self._assemble()

    def _assemble(self) -> None:
        """The parts get a copy of the options. A reference to the consumer would be a cycle, and delay the end of its pool."""
        policy = Policy(**{it: getattr(self, it) for it in OPTIONS})
        self._parts = Parts(policy, self._inbox_database(policy), self._style)

    @abstractmethod
    def _inbox_database(self, policy: Policy[Any]) -> Database: ...

    if not TYPE_CHECKING:  # a type checker would accept any attribute

        def __setattr__(self, name: str, value: object) -> None:
            """Passes a changed argument of the constructor on to the parts."""
            super().__setattr__(name, value)
            if "_parts" in vars(self) and name in ARGUMENTS:
                setattr(self._parts.policy if name in OPTIONS else self._parts.database, name, value)

    def __copy__(self) -> Self:
        """A copy needs its own parts, or a change of its options would reach the original."""
        vars(other := object.__new__(type(self))).update(vars(self))
        other._assemble()
        return other

    def is_alive(self) -> bool:
        """Returns whether work() runs, and no handlers or `identify` hold it up for over a lease. Any thread can call it."""
        return self._parts.is_alive()

    def is_ready(self) -> bool:
        """Returns whether kafka.consume() runs, is in its group, and reaches the inbox. Any thread can call it."""
        return self._parts.is_ready()


class Blocking[Handler: AnyHandler](AnyStyle[Handler]):
    _style = Threads()

    def __post_init__(self) -> None:
        super().__post_init__()
        if inspect.iscoroutinefunction(unwrap_bulk(self.handle)):
            raise TypeError("an async handler needs an AsyncConsumer, because calling it runs none of its body")

    def process(self, message: Message) -> Outcome:
        """Acknowledge the message if this returns. If it raises, repeat it before the next message."""
        return finish(self._parts.scheduler.process(message))

    def process_batch(self, messages: Iterable[Message]) -> list[Outcome]:
        """Does process() for each, and returns the outcomes in the same order. If it raises, repeat all.

        Up to `concurrency` contexts run at once, and up to `batch_size` messages share a transaction.
        """
        return finish(self._parts.scheduler.process_batch(messages))

    def put(self, message: Message, *, within: object = None) -> None:
        """Stores the message for work(), without waiting for a handler. Acknowledge it as after process().

        With your connection or session as `within`, it runs one statement in your transaction, which you commit.
        """
        finish(self._parts.scheduler.put(message, within))

    def poll(self, max_messages: int) -> list[Message]:
        """Leases due messages for process(), one of each context. More can be due, even if it returns fewer."""
        return finish(self._parts.processor.poll(max_messages))

    def work(self, concurrency: int = 4, stop: Event | None = None) -> None:
        """Processes stored messages until `stop` is set, by default at SIGTERM or Ctrl-C. Running handlers then finish.

        Only the main thread can catch signals, so pass `stop` in another one. The pool needs a connection for each of
        the `concurrency` threads and one for polling, beside those of process() and put().
        """

        async def process(message: Message) -> Outcome:
            return self.process(message)

        finish(self._parts.work(process if overrides(self, "process") else self._parts.scheduler.process, concurrency, stop))


class Async[Handler: AnyHandler](AnyStyle[Handler]):
    _style = Tasks()

    async def process(self, message: Message) -> Outcome:
        """Acknowledge the message if this returns. If it raises, repeat it before the next message."""
        return await self._parts.scheduler.process(message)

    async def process_batch(self, messages: Iterable[Message]) -> list[Outcome]:
        """Does process() for each, and returns the outcomes in the same order. If it raises, repeat all.

        Up to `concurrency` contexts run at once, and up to `batch_size` messages share a transaction.
        """
        return await self._parts.scheduler.process_batch(messages)

    async def put(self, message: Message, *, within: object = None) -> None:
        """Stores the message for work(), without waiting for a handler. Acknowledge it as after process().

        With your connection or session as `within`, it runs one statement in your transaction, which you commit.
        """
        await self._parts.scheduler.put(message, within)

    async def poll(self, max_messages: int) -> list[Message]:
        """Leases due messages for process(), one of each context. More can be due, even if it returns fewer."""
        return await self._parts.processor.poll(max_messages)

    async def work(self, concurrency: int = 4, stop: Event | None = None) -> None:
        """Processes stored messages until it is cancelled or `stop` is set. Running handlers then finish.

        Without `stop`, it catches SIGTERM and Ctrl-C, so pass one in a server that handles them itself. The pool needs
        a connection for each of the `concurrency` tasks and one for polling, beside those of process() and put().
        """
        await self._parts.work(self.process, concurrency, stop)


def parts_of(consumer: AnyStyle[Any]) -> Parts:
    return consumer._parts


def overrides(consumer: AnyStyle[Any], method: str) -> bool:
    """Returns whether the application has replaced this public method, and must therefore see each call of it.

    Otherwise our threads skip the method, because they can abandon a handler only without it on their stack.
    """
    return inspect.getattr_static(consumer, method) not in (vars(Blocking)[method], vars(Async)[method])
