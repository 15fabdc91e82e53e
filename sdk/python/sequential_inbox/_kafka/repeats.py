"""Repeats the reader's calls, because giving up would skip a record."""

import logging
from collections.abc import Awaitable, Callable

from .._inbox.errors import kind_and_stack, lacks_sequence, noted_record
from .._processing.cancellation import Cancelled
from .._processing.processor import requested_delay
from .._scheduler.schedule import REPEAT_SECONDS
from .advice import advice_for, undeclared
from .ending import Ending

log = logging.getLogger("sequential_inbox")


async def repeat[T](
    ending: Ending, call: Callable[[], Awaitable[T]], is_fatal: Callable[[Exception], bool] = lambda _: False
) -> T:
    """Repeats the call until it succeeds. Raises Cancelled if the loop halts first."""
    while True:
        try:
            return await call()
        except Exception as error:
            if is_fatal(error):
                raise
            if lacks_sequence(error):
                raise undeclared(ending.policy.name, error) from error
            warn_of_repeat(ending.policy.name, error)
            seconds = seconds_before_repeat(error)
        await pause(ending, seconds)


async def pause(ending: Ending, seconds: float) -> None:
    """Waits before a repeat. Raises Cancelled if the loop halts."""
    ending.style.close_connections()  # Django would keep one that has broken in `identify`
    await ending.style.wait(ending.halting, seconds)
    if ending.halting.is_set():
        raise Cancelled


def warn_of_repeat(consumer: str, error: Exception) -> None:
    kind, stack = kind_and_stack(error)
    record = f" ({it})" if (it := noted_record(error)) else ""
    log.warning("%s: the records will be repeated after %s%s%s\n%s", consumer, kind, advice_for(kind), record, stack)


def seconds_before_repeat(error: Exception) -> float:
    delay = requested_delay(error)
    return delay.total_seconds() if delay else REPEAT_SECONDS
