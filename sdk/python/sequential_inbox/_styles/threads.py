"""Runs the package's coroutines without an event loop: in the caller's thread, or in a pool of our own."""

import _thread
import inspect
import os
import queue
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, contextmanager
from contextvars import Context, copy_context
from functools import partial
from typing import Any

from .errands import THREAD_NAME, Errand
from .style import Event, Start, Task

type Queued = tuple[Future[Any], Context, Coroutine[Any, Any, object]]  # a task that waits for a thread


def has_greenlets() -> bool:
    """Returns whether gevent has replaced the threads with greenlets."""
    return not inspect.isbuiltin(_thread.get_ident)


def finish[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Declines each errand."""
    try:
        while True:
            next_errand(coroutine)
    except StopIteration as end:
        result: T = end.value
        return result


def next_errand(coroutine: Coroutine[Any, Any, object]) -> Errand:
    """Resumes the coroutine, and raises StopIteration at its end."""
    if isinstance(errand := coroutine.send(None), Errand):
        return errand
    coroutine.close()
    raise RuntimeError("a blocking consumer cannot wait for an event loop")


class BlockingLock:
    """A threading.Lock for `async with`."""

    def __init__(self) -> None:
        self.lock = threading.Lock()

    async def __aenter__(self) -> None:
        self.lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self.lock.release()


class Threads:
    """The style of the blocking consumers.

    It has its own threads, because ThreadPoolExecutor refuses tasks once the main thread has ended, and makes the process
    wait for an abandoned handler. The threads are reused, because Django opens a connection for each.
    """

    def __init__(self) -> None:
        self._callers = threading.local()

    @contextmanager
    def workers(self, count: int, idle_seconds: float | None = None) -> Iterator[Start]:
        # gevent may have replaced this class since the import.
        tasks: queue.SimpleQueue[Queued | None] = queue.SimpleQueue()

        def start(coroutine: Coroutine[Any, Any, object]) -> Task:
            task: Future[Any] = Future()
            task.set_running_or_notify_cancel()  # a thread cannot be cancelled
            tasks.put((task, copy_context(), coroutine))
            return task

        def next_task() -> Queued | None:
            try:
                return tasks.get(timeout=idle_seconds)
            except queue.Empty:
                self.close_connections()
            return tasks.get()

        def serve(resumed: Queued | None = None) -> None:
            queued = resumed or next_task()
            while queued and self.run_task(queued, partial(serve, queued)):
                queued = next_task()
            self.close_connections()

        try:
            for _ in range(count):
                threading.Thread(target=serve, name=THREAD_NAME, daemon=True).start()
            yield start
        finally:
            for _ in range(count):
                tasks.put(None)

    def start_beside(self, coroutine: Coroutine[Any, Any, object], slot: int = 0) -> Task:
        """Each calling thread keeps one thread for each slot, and replaces it if its last task was abandoned.

        A kept thread ends when Python collects its workers() block: after such a replacement, or when the caller ends.
        """
        own, pid = self._callers, os.getpid()
        if getattr(own, "pid", None) != pid:
            own.pid, own.slots = pid, {}
        block, start, last_task = own.slots.pop(slot, (None, None, None))
        if last_task is None or not last_task.done():
            block = self.workers(1)
            start = block.__enter__()
        task: Task = start(coroutine)
        own.slots[slot] = block, start, task
        return task

    def run_task(self, queued: Queued, replace_thread: Callable[[], None]) -> bool:
        """Runs the task and its errands. Returns false if another thread has taken the task over, and replaces this one."""
        task, context, coroutine = queued
        try:
            context.run(self.enter_task)
            while context.run(next_errand, coroutine).run(replace_thread):
                pass
            return False
        except StopIteration as end:
            task.set_result(end.value)
        except BaseException as error:
            task.set_exception(error)
        return True

    def enter_task(self) -> None:
        """Runs in one of our threads, with the task's copy of the context variables of whoever has started it."""

    def close_connections(self) -> None:
        pass

    def event(self) -> Event:
        return threading.Event()

    def lock(self) -> AbstractAsyncContextManager[object]:
        return BlockingLock()

    async def wait(self, event: threading.Event, seconds: float) -> None:
        event.wait(min(seconds, threading.TIMEOUT_MAX))

    async def call(self, handle: Callable[..., object], *arguments: object) -> object:
        return handle(*arguments)

    def is_cancellation(self, error: BaseException) -> bool:
        return False
