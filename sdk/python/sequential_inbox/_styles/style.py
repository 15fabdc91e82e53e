"""What the package's logic needs from a style."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Protocol

type Task = Future[Any] | asyncio.Future[Any]  # a coroutine that runs in one of our threads, or in the event loop
type Start = Callable[[Coroutine[Any, Any, object]], Task]


class Event(Protocol):
    """A threading.Event or an asyncio.Event."""

    def is_set(self) -> bool: ...
    def set(self) -> None: ...
    def clear(self) -> None: ...


class Style(Protocol):
    def workers(self, count: int, idle_seconds: float | None = None) -> AbstractContextManager[Start]:
        """Returns a function that starts tasks, of which `count` can run at once. Leaving the block waits for none.

        A thread calls close_connections() when it ends, and when it has had no task for `idle_seconds`.
        """

    def start_beside(self, coroutine: Coroutine[Any, Any, object], slot: int = 0) -> Task:
        """Starts a task that the caller then waits for, or abandons.

        Each slot has one reusable thread, so a caller that runs several tasks at once gives each its own slot.
        """

    def close_connections(self) -> None:
        """Closes the database connections that a framework such as Django keeps for the current thread.

        Only our own threads call it.
        """

    def event(self) -> Event: ...

    def lock(self) -> AbstractAsyncContextManager[object]:
        """Returns a mutex that its holder can keep while it waits for something else."""

    async def wait(self, event: Any, seconds: float) -> None:
        """Waits until an event from event() is set, but at most `seconds`."""

    async def call(self, handle: Callable[..., object], *arguments: object) -> object:
        """Calls a handler, and returns its result."""

    def is_cancellation(self, error: BaseException) -> bool:
        """Returns whether the error means that our own task is being cancelled.

        A CancelledError alone does not show that: a handler also raises it if it awaits another task that was cancelled.
        """


async def join(style: Style, task: Task, seconds: float) -> None:
    """Waits until the task has ended, but at most `seconds`."""
    ended = style.event()
    task.add_done_callback(lambda _: ended.set())
    await style.wait(ended, seconds)
