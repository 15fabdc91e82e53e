"""The two steps in which a call of consume() ends, and the errors that end it. Without finish_on_stop, the steps are one.

| step | what it means |
|---|---|
| stopping | The reader reads no more, the workers stop, and the shutdown_timeout runs. |
| halting | The reader also starts and repeats nothing. |
"""

from collections.abc import Awaitable, Callable
from typing import Any

from .._inbox.errors import lacks_sequence
from .._processing.cancellation import Cancelled, WorkerState
from .._processing.policy import Policy
from .._styles.style import Event, Style
from .advice import undeclared


class Ending:
    def __init__(self, policy: Policy[Any], style: Style, stop: Event, finish_on_stop: bool) -> None:
        """`stop` is the application's event, or that of the signals. It may be of the other style, so nobody waits for it."""
        self.policy, self.style, self.stop, self.finish_on_stop = policy, style, stop, finish_on_stop
        self.stopping = style.event()
        self.halting = style.event() if finish_on_stop else self.stopping
        # All threads or tasks of the reader share it, so that cancel() reaches their handlers.
        self.reader = WorkerState(policy, can_be_cancelled=policy.shutdown_timeout is not None, is_reader=True)
        self.errors: list[BaseException] = []

    def is_stopping(self) -> bool:
        return self.stop.is_set() or self.stopping.is_set()

    def is_halting(self) -> bool:
        return self.halting.is_set() if self.finish_on_stop else self.is_stopping()

    def is_aborted(self) -> bool:
        """Returns whether an error or the shutdown_timeout ends the call."""
        return bool(self.errors) or self.reader.is_cancelled

    def cancel(self) -> None:
        self.reader.cancel()
        self.halting.set()

    def fail(self, error: BaseException) -> None:
        """After the shutdown_timeout, the error only says that a handler was cancelled."""
        if not self.reader.is_cancelled:
            self.errors.append(undeclared(self.policy.name, error) if lacks_sequence(error) else error)
        self.halting.set()
        self.stopping.set()

    async def guard(self, part: Callable[[], Awaitable[None]]) -> None:
        """Runs a part, such as the workers. When that ends, it keeps its error, and stops all other parts."""
        try:
            await part()
        except BaseException as error:  # if SystemExit escaped from a task, it would end the event loop
            if not (isinstance(error, Cancelled) or self.style.is_cancellation(error)):
                self.errors.append(error)
                self.halting.set()
        finally:
            self.stopping.set()
