"""Runs the client's calls in the one thread that may make them."""

import asyncio
import math
from collections.abc import Coroutine
from typing import Any

from .._processing.cancellation import Cancelled, WorkerState
from .._styles.style import Start, Style, Task
from .._styles.tasks import Tasks


class ClientThread:
    def __init__(self, start_in_thread: Start, style: Style, reader: WorkerState) -> None:
        self.start_in_thread, self.style, self.reader = start_in_thread, style, reader

    async def run[T](self, call: Coroutine[Any, Any, T]) -> T:
        """Raises Cancelled once the reader is cancelled, because the thread may then have ended."""
        if self.reader.is_cancelled:
            call.close()
            raise Cancelled
        await self.reader.join(self.style, task := self.start(call), math.inf)
        if not task.done():
            raise Cancelled
        result: T = task.result()
        return result

    def start(self, call: Coroutine[Any, Any, object]) -> Task:
        task: Any = self.start_in_thread(call)
        return asyncio.wrap_future(task) if isinstance(self.style, Tasks) else task
