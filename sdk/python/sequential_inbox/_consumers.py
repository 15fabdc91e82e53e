"""The public methods in both styles. An adapter derives its consumers from these classes, and adds _begin()."""

import inspect

from ._message import Message, Outcome
from ._rules import Handler, Rules
from ._styles import Event, Tasks, Threads, finish
from ._work import Work


class Blocking(Rules[Handler]):
    _style = Threads()

    def __post_init__(self) -> None:
        super().__post_init__()
        if inspect.iscoroutinefunction(self.handle):
            raise TypeError("an async handler needs an AsyncConsumer, because calling it runs none of its body")

    def process(self, message: Message) -> Outcome:
        """Acknowledge the message if this returns. If it raises, repeat it before the next message."""
        return finish(self._process(message))

    def put(self, message: Message) -> None:
        """Stores the message for work(), without waiting for a handler. Acknowledge it as after process()."""
        finish(self._put(message))

    def poll(self, max_messages: int) -> list[Message]:
        """Leases due messages for process(), one of each context. More can be due, even if it returns fewer."""
        return finish(self._poll(max_messages))

    def work(self, concurrency: int = 4, stop: Event | None = None) -> None:
        """Processes stored messages until `stop` is set, by default at SIGTERM or Ctrl-C. Running handlers then finish.

        Only the main thread can catch signals, so pass `stop` in another one. The pool needs a connection for each of
        the `concurrency` threads, beside those of process() and put().
        """

        async def process(message: Message) -> None:
            self.process(message)

        finish(Work(self, process, concurrency).run(stop))


class Async(Rules[Handler]):
    _style = Tasks()

    async def process(self, message: Message) -> Outcome:
        """Acknowledge the message if this returns. If it raises, repeat it before the next message."""
        return await self._process(message)

    async def put(self, message: Message) -> None:
        """Stores the message for work(), without waiting for a handler. Acknowledge it as after process()."""
        await self._put(message)

    async def poll(self, max_messages: int) -> list[Message]:
        """Leases due messages for process(), one of each context. More can be due, even if it returns fewer."""
        return await self._poll(max_messages)

    async def work(self, concurrency: int = 4, stop: Event | None = None) -> None:
        """Processes stored messages until it is cancelled or `stop` is set. Running handlers then finish.

        Without `stop`, it catches SIGTERM and Ctrl-C, so pass one in a server that handles them itself. The pool needs
        a connection for each of the `concurrency` tasks, beside those of process() and put().
        """
        await Work(self, self.process, concurrency).run(stop)
