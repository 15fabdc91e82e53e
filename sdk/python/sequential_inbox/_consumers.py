"""The consumers' public methods, for threads and for asyncio.

The module of each driver or ORM derives its consumers from Blocking or Async, and adds how to run a transaction.
"""

import inspect
from collections.abc import Callable, Iterable
from contextlib import nullcontext

from ._backpressure import MESSAGES_PER_WAIT, Backpressure
from ._batch_size import SMALLEST, BatchSize
from ._bulk import lists_or_batches
from ._concurrency import ConcurrentCall, deliver_with_permit
from ._message import Message, Outcome
from ._policy import MAX_MESSAGES, Handler, check_count, unwrap_bulk
from ._processor import Processor
from ._signals import stop_for_work
from ._styles import Event, Tasks, Threads, finish
from ._workers import Process, Workers

LONG_PAUSE_SECONDS = 1


class AnyStyle(Processor[Handler]):
    """What Blocking and Async share. It tells the workers about stored messages, and slows the caller down for them."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self._works: set[Workers] = set()
        # Each running kafka.consume() adds a function that says whether its `identify` hangs.
        self._stall_checks: set[Callable[[], bool]] = set()
        works = self._works  # the function below must not keep the consumer alive
        self._backpressure = Backpressure(self._style, self.batch_size, lambda: any(it.is_busy() for it in works.copy()))
        self._reader_size = self._list_length if self._is_bulk() else BatchSize(SMALLEST, self.batch_size)
        # The workers start without batches, until they have seen ten fast handlers.
        self._workers_size = self._list_length if self._is_bulk() else BatchSize(SMALLEST - 0.1, self.batch_size)

    def is_alive(self) -> bool:
        """Returns whether work() runs, and no handlers or `identify` hold it up for over a lease. Any thread can call it."""
        return any(it.is_alive() for it in self._works.copy()) and not any(it() for it in self._stall_checks.copy())

    def _overrides(self, method: str) -> bool:
        """Returns whether the application has replaced this public method, and must therefore see each call of it.

        Otherwise our threads skip the method, because they can abandon a handler only without it on their stack.
        """
        return inspect.getattr_static(self, method) not in (vars(Blocking)[method], vars(Async)[method])

    def _needs_permits(self) -> bool:
        """Returns whether calls must ask the pool's semaphore for a permit (W42).

        Once one consumer of a pool has a `concurrency`, all must ask, or the others would use up the spare connection.
        """
        return self.concurrency > 1 or self._semaphore().limit is not None

    async def _process(self, message: Message) -> Outcome:
        if (caller := self._caller()) and caller.store_instead:
            return await caller.store_instead(message)
        job = self._prepare(message)
        outcome = await (deliver_with_permit(self, job) if self._needs_permits() else self._deliver(job))
        await self._tell_workers([outcome])
        return outcome

    async def _process_batch(self, messages: Iterable[Message]) -> list[Outcome]:
        if (caller := self._caller()) and caller.store_instead:
            return [await caller.store_instead(it) for it in messages]
        jobs = [self._prepare(it) for it in messages]
        if self._needs_permits():
            outcomes = await ConcurrentCall(self, self._reader_size, jobs).run()
        else:
            outcomes = await lists_or_batches(self, self._reader_size, jobs, self._deliver).run()
        await self._tell_workers(outcomes)
        return outcomes

    async def _tell_workers(self, outcomes: list[Outcome]) -> None:
        """If a call from outside the workers may have stored messages, wakes the workers, and lets them catch up."""
        if self._worker() or all(it == "processed" for it in outcomes):
            return
        for work in self._works.copy():
            if work.pause > LONG_PAUSE_SECONDS:  # or the stored message would wait for the end of that pause (W19)
                work.wake.set()
        if stored := outcomes.count("not_taken"):
            # One wait lasts at most a second, but concurrent tasks or a bulk handler can store more messages than the
            # workers drain in that time. Those therefore wait once for every few messages (W42).
            step = MESSAGES_PER_WAIT if self.concurrency > 1 or self._is_bulk() else stored
            for left in range(stored, 0, -step):
                await self._backpressure.yield_to_workers(min(left, step), self._is_bulk())

    async def _put(self, message: Message, within: object) -> bool:
        is_new = await self._store(message, within)
        for work in self._works.copy():
            work.trickle.interrupt()
            work.wake.set()
        return is_new

    async def _work(self, process: Process, concurrency: int, given: Event | None) -> None:
        check_count("concurrency", concurrency, MAX_MESSAGES)
        with stop_for_work() if given is None else nullcontext(given) as stop:
            self._works.add(work := Workers(self, process, concurrency, stop, self._workers_size, self._backpressure))
            try:
                await work.run()
            finally:
                self._works.remove(work)


class Blocking(AnyStyle[Handler]):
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


class Async(AnyStyle[Handler]):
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
