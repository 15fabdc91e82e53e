"""Runs the package's coroutines in asyncio's event loop."""

import asyncio
import inspect
import math
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from typing import Any

from .style import Event, Start, Task


class Tasks:
    """The style of the consumers for asyncio."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[object]] = set()  # the event loop has only weak references

    @contextmanager
    def workers(self, count: int, idle_seconds: float | None = None) -> Iterator[Start]:
        yield self.start_beside

    def start_beside(self, coroutine: Coroutine[Any, Any, object], slot: int = 0) -> Task:
        self._tasks.add(task := asyncio.create_task(coroutine))
        task.add_done_callback(self._tasks.discard)
        return task

    def close_connections(self) -> None:
        pass

    def event(self) -> Event:
        return asyncio.Event()

    def lock(self) -> AbstractAsyncContextManager[object]:
        return asyncio.Lock()

    async def wait(self, event: asyncio.Event, seconds: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(None if seconds == math.inf else seconds):
                await event.wait()

    async def call(self, handle: Callable[..., object], *arguments: object) -> object:
        result = handle(*arguments)
        if not inspect.isawaitable(result):  # it cannot have awaited its statements
            raise TypeError(f"the handler of an AsyncConsumer must be async, but it returned {type(result).__name__}")
        return await result

    def is_cancellation(self, error: BaseException) -> bool:
        task = asyncio.current_task()
        return isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling() > 0
