"""Runs the handler: never twice at once for a message (W21), and within its time limit."""

import inspect
import logging
import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy, deepcopy
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from typing import Any

from .._inbox.message import Message
from .._inbox.transaction import Transaction
from .._inbox.values import utf8
from .._styles.style import Style
from .cancellation import Cancelled, LimitedCall, WorkerState, caller_of, current_worker
from .policy import Policy, is_bulk, unwrap_bulk

FLAT = frozenset([str, type(None)])  # the usual types of a header's value, which need no deep copy

log = logging.getLogger("sequential_inbox")


@dataclass
class Run:
    """One call of a handler."""

    consumer: str
    ids: list[str | None]
    lease_ends_at: float
    is_reported: bool = False

    def report_if_overdue(self) -> None:
        if not self.is_reported and time.monotonic() > self.lease_ends_at:
            self.is_reported = True
            others = f" and {len(self.ids) - 1} more" if len(self.ids) > 1 else ""
            log.warning("%s: the handler of message %r%s has outlived its lease", self.consumer, self.ids[0], others)


class Running:
    """The handlers that are running for one consumer.

    A handler can outlive its database session. The inbox then hands its message out again, which must not start twice.
    """

    def __init__(self) -> None:
        self._runs: dict[object, Run] = {}

    @contextmanager
    def track(self, consumer: str, messages: list[Message], lease: timedelta) -> Iterator[None]:
        """Encloses a call of the handler, and raises if one of its messages is still running.

        Only a call with a single message counts as running. If a bulk handler hangs, the innocent messages of its list must
        still be able to run again.
        """
        keys = [(it.type, it.id) for it in messages]
        key = keys[0] if len(keys) == 1 else object()
        run = Run(consumer, [it.id for it in messages], time.monotonic() + lease.total_seconds())
        if any(it in self._runs for it in keys) or self._runs.setdefault(key, run) is not run:
            raise RuntimeError("an earlier handler of this message is still running")
        try:
            yield
        finally:
            self._runs.pop(key).report_if_overdue()

    def report_overdue(self) -> None:
        for run in self._runs.copy().values():
            run.report_if_overdue()


class HandlerRunner:
    def __init__(self, policy: Policy[Any], style: Style) -> None:
        self.policy, self.style = policy, style
        self.running = Running()

    async def run(self, transaction: Transaction, messages: list[Message], in_batch: bool) -> None:
        """Calls the handler once. Only a bulk handler can get more than one message."""
        worker = caller_of(self.policy) or WorkerState(self.policy)  # a stand-in for the application's own loop
        if worker.is_cancelled:
            raise Cancelled
        transaction.deadline.lift()
        worker.transactions.add(transaction)
        worker.overdue_at = time.monotonic() + self.policy.lease.total_seconds()
        try:
            handle = partial(self._handle, transaction, messages, in_batch)
            await LimitedCall(self.policy, self.style, transaction, worker, handle).run()
        finally:
            worker.transactions.discard(transaction)
            worker.overdue_at = math.inf

    async def _handle(self, transaction: Transaction, messages: list[Message], in_batch: bool) -> None:
        given = [fresh(it) for it in messages] if is_bulk(self.policy) else fresh(messages[0])
        worker = current_worker.get()
        current_worker.set(None)  # the handler's own calls are not those of a worker
        try:
            with self.running.track(self.policy.name, messages, self.policy.lease):
                async with transaction.lend(messages[0] if len(messages) == 1 else None, in_batch) as arguments:
                    result = await self.style.call(unwrap_bulk(self.policy.handle), *arguments, given)
                    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
                        raise TypeError(f"the handler returned a {type(result).__name__}, whose body has not run")
        finally:
            current_worker.set(worker)  # unlike reset(), this works when an unfinished task is collected


def fresh(message: Message) -> Message:
    """Returns a copy for the handler.

    The handler can change the headers, but a message that runs again needs the original ones (W34). A message with only
    `payload_text` also gets its `payload`, as if it had been stored, because it would otherwise look like a tombstone.
    """
    if message.payload is None and isinstance(message.payload_text, str):
        message = replace(message, payload=utf8(message.payload_text), _original=None)
    if (headers := message.headers) is not None:
        is_flat = type(headers) is dict and FLAT.issuperset(map(type, headers.values()))
        object.__setattr__(message := copy(message), "headers", headers.copy() if is_flat else deepcopy(headers))
    return message
