"""The handlers that are running. One can outlive its session, and the inbox then hands its message out again (W21)."""

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta

from ._message import Message

log = logging.getLogger("sequential_inbox")


@dataclass
class Run:
    consumer: str
    id: str | None
    lease_ends_at: float
    is_reported: bool = False

    def report_if_overdue(self) -> None:
        if not self.is_reported and time.monotonic() > self.lease_ends_at:
            self.is_reported = True
            log.warning("%s: the handler of message %r has outlived its lease", self.consumer, self.id)


class Running:
    """Belongs to one inbox."""

    def __init__(self) -> None:
        self._runs: dict[tuple[str, str | None, str | None], Run] = {}

    @contextmanager
    def track(self, consumer: str, message: Message, lease: timedelta) -> Iterator[None]:
        key = consumer, message.type, message.id
        run = Run(consumer, message.id, time.monotonic() + lease.total_seconds())
        if self._runs.setdefault(key, run) is not run:
            raise RuntimeError("an earlier handler of this message is still running")
        try:
            yield
        finally:
            del self._runs[key]
            run.report_if_overdue()

    def report_overdue(self) -> None:
        for run in self._runs.copy().values():
            run.report_if_overdue()
