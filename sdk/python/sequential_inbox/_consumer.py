"""The consumers' public methods, for threads and for asyncio.

The module of each driver or ORM derives its consumers from Blocking or Async, and adds how to run a transaction.
"""

import inspect
from collections.abc import Callable, Iterable
from contextlib import nullcontext

from ._inbox.message import Message, Outcome
from ._inbox.styles import Event, Tasks, Threads, finish
from ._processing.policy import MAX_MESSAGES, AnyHandler, check_count, unwrap_bulk
from ._scheduler.scheduler import Scheduler
from ._workers.signals import stop_for_work
from ._workers.workers import Process, Workers


class AnyStyle[Handler: AnyHandler](Scheduler[Handler]):
    """What Blocking and Async share."""

    def __post_init__(self) -> None:
        super().__post_init__()
        # Each running kafka.consume() adds a function that says whether its `identify` hangs.
        self._stall_checks: set[Callable[[], bool]] = set()

    def is_alive(self) -> bool:
        """Returns whether work() runs, and no handlers or `identify` hold it up for over a lease. Any thread can call it."""
        return any(it.is_alive() for it in self._works.copy()) and not any(it() for it in self._stall_checks.copy())

    def _overrides(self, method: str) -> bool:
        """Returns whether the application has replaced this public method, and must therefore see each call of it.

        Otherwise our threads skip the method, because they can abandon a handler only without it on their stack.
        """
        return inspect.getattr_static(self, method) not in (vars(Blocking)[method], vars(Async)[method])

    async def _work(self, process: Process, concurrency: int, given: Event | None) -> None:
        check_count("concurrency", concurrency, MAX_MESSAGES)
        with stop_for_work() if given is None else nullcontext(given) as stop:
            self._works.add(work := Workers(self, process, concurrency, stop, self._workers_size, self._backpressure))
            try:
                await work.run()
            finally:
                self._works.remove(work)


class Blocking[Handler: AnyHandler](AnyStyle[Handler]):
    _style = Threads()

    def __post_init__(self) -> None:
        super().__post_init__()
        if inspect.iscoroutinefunction(unwrap_bulk(self.handle)):
            raise TypeError("an async handler needs an AsyncConsumer, because calling it runs none of its body")

    def process(self, message: Message) -> Outcome:
        """Acknowledge the message if this returns. If it raises, repeat it before the next message."""
        return finish(self._process(message))

    def process_batch(self, messages: Iterable[Message]) -> list[Outcome]:
        """Does process() for each, and returns the outcomes in the same order. If it raises, repeat all.

        Up to `concurrency` contexts run at once, and up to `batch_size` messages share a transaction.
        """
        return finish(self._process_batch(messages))

    def put(self, message: Message, *, within: object = None) -> None:
        """Stores the message for work(), without waiting for a handler. Acknowledge it as after process().

        With your connection or session as `within`, it runs one statement in your transaction, which you commit.
        """
        finish(self._put(message, within))

    def poll(self, max_messages: int) -> list[Message]:
        """Leases due messages for process(), one of each context. More can be due, even if it returns fewer."""
        return finish(self._poll(max_messages))

    def work(self, concurrency: int = 4, stop: Event | None = None) -> None:
        """Processes stored messages until `stop` is set, by default at SIGTERM or Ctrl-C. Running handlers then finish.

        Only the main thread can catch signals, so pass `stop` in another one. The pool needs a connection for each of
        the `concurrency` threads and one for polling, beside those of process() and put().
        """

        async def process(message: Message) -> Outcome:
            return self.process(message)

        finish(self._work(process if self._overrides("process") else self._process, concurrency, stop))


class Async[Handler: AnyHandler](AnyStyle[Handler]):
    _style = Tasks()

    async def process(self, message: Message) -> Outcome:
        """Acknowledge the message if this returns. If it raises, repeat it before the next message."""
        return await self._process(message)

    async def process_batch(self, messages: Iterable[Message]) -> list[Outcome]:
        """Does process() for each, and returns the outcomes in the same order. If it raises, repeat all.

        Up to `concurrency` contexts run at once, and up to `batch_size` messages share a transaction.
        """
        return await self._process_batch(messages)

    async def put(self, message: Message, *, within: object = None) -> None:
        """Stores the message for work(), without waiting for a handler. Acknowledge it as after process().

        With your connection or session as `within`, it runs one statement in your transaction, which you commit.
        """
        await self._put(message, within)

    async def poll(self, max_messages: int) -> list[Message]:
        """Leases due messages for process(), one of each context. More can be due, even if it returns fewer."""
        return await self._poll(max_messages)

    async def work(self, concurrency: int = 4, stop: Event | None = None) -> None:
        """Processes stored messages until it is cancelled or `stop` is set. Running handlers then finish.

        Without `stop`, it catches SIGTERM and Ctrl-C, so pass one in a server that handles them itself. The pool needs
        a connection for each of the `concurrency` tasks and one for polling, beside those of process() and put().
        """
        await self._work(self.process, concurrency, stop)
