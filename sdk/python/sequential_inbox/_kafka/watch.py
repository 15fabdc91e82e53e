"""Reports a call of `identify` that outlives the lease, and so holds up all partitions. It cancels nothing."""

import logging
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from .._processing.policy import Policy

TICK_SECONDS = 1

log = logging.getLogger("sequential_inbox")


class Call(NamedTuple):
    record: str
    started_at: float


class Watch:
    def __init__(self, policy: Policy[Any], stall_checks: set[Callable[[], bool]]) -> None:
        self.policy, self.stall_checks = policy, stall_checks
        self.call: Call | None = None

    @contextmanager
    def running(self) -> Iterator[None]:
        """Watches during the block, from a thread of its own, because `identify` may block the event loop."""
        ended = threading.Event()
        threading.Thread(target=self.report_until, args=[ended], name="sequential_inbox", daemon=True).start()
        self.stall_checks.add(self.is_stalled)
        try:
            yield
        finally:
            self.stall_checks.remove(self.is_stalled)
            ended.set()

    async def during[T](self, record: str, identifying: Awaitable[T]) -> T:
        self.call = Call(record, time.monotonic())
        try:
            return await identifying
        finally:
            self.call = None

    def is_stalled(self) -> bool:
        return self.overdue_call() is not None

    def overdue_call(self) -> Call | None:
        call = self.call  # another thread can replace it
        return call if call and time.monotonic() - call.started_at >= self.policy.lease.total_seconds() else None

    def report_until(self, ended: threading.Event) -> None:
        reported = None
        while not ended.wait(TICK_SECONDS):
            if (call := self.overdue_call()) and call is not reported:
                reported = call
                text = "%s: identify for the record %s has outlived the lease, and all records wait for it"
                log.warning(text, self.policy.name, call.record)
