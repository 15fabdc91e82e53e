"""Deadlines for our own statements (W28), which would otherwise wait for ever on a connection that has fallen silent.

A deadline counts ticks instead of reading a clock. The ticks come from the event loop, or else from one thread for the
whole process, so they stop while that loop or process is stalled. A clock would let the deadline pass during such a stall,
although the answer may have arrived long ago.
"""

import asyncio
import logging
import math
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import Self

from .drivers.base import Driver
from .patience import Commits, Patience

PROMPT_SECONDS = 10  # for a statement that waits for no handler
TICK_SECONDS = 0.5

log = logging.getLogger("sequential_inbox")


class Deadline:
    """Belongs to one transaction, and is set anew for each statement. When it passes, it *cuts* the connection."""

    def __init__(self, consumer: str, is_async: bool, lease: timedelta = timedelta(0)) -> None:
        self.consumer, self.is_async, self.lease = consumer, is_async, lease
        self.now, self.at = 0.0, math.inf
        self.has_connected = self.has_passed = self.is_rolling_back = False
        # Held during a cut, so that meanwhile no COMMIT begins, and the connection does not go back to its pool.
        self.lock = threading.Lock()
        # Set only during the COMMIT; lets the driver send cancel requests again.
        self.allow_cancel: Callable[[], None] | None = None
        self.trial_of: Commits | None = None
        self.handler_limit: tuple[float, Callable[[], None]] | None = None

    def watch(self, cut: Callable[[bool], None]) -> Self:
        """Use the result in a `with` that encloses BEGIN and COMMIT. `cut` is Driver.cut() of the connection."""
        self.cut, self.has_connected = cut, True
        return self

    def __enter__(self) -> None:
        self.expect_answer()
        self.schedule() if self.is_async else watchdog.add(self)

    def __exit__(self, *_: object) -> None:
        self.timer.cancel() if self.is_async else watchdog.deadlines.discard(self)
        self.lift()

    def expect_answer(self, patience: Patience | None = None, driver: Driver | None = None) -> None:
        """Sets the deadline for the next statement: 10 seconds, or the longer time that `patience` allows.

        A BEGIN always gets only 10 seconds. psycopg2 sends it together with the first statement, so tick() asks `driver`
        whether the transaction has begun.
        """
        self.patience, self.earlier_misses = patience, patience.misses if patience else 0
        self.at = self.now + (patience.seconds(self.lease) if patience else PROMPT_SECONDS)
        self.beginner = driver if patience else None

    def expect_commit(self, driver: Driver, commits: Commits | None, is_trial: bool) -> None:
        """Sets the deadline for a COMMIT, and keeps the driver from cancelling it (W40).

        PostgreSQL answers a cancelled COMMIT with success, although the synchronous standby lacks the transaction.
        `is_trial` says that this COMMIT holds the lock `commits.trial`, which lift() releases.
        """
        self.trial_of = commits if is_trial else None
        with self.lock:
            self.expect_answer(commits)
            self.allow_cancel = driver.forbid_cancel()

    def is_committing(self) -> bool:
        return self.allow_cancel is not None

    def expect_rollback(self) -> None:
        self.is_rolling_back = True
        self.expect_answer()

    def limit_handler(self, seconds: float, on_limit: Callable[[], None]) -> None:
        """Makes the first tick after that time call `on_limit`, which must not wait. It is never called after lift()."""
        self.handler_limit = self.now + math.ceil(seconds / TICK_SECONDS) * TICK_SECONDS, on_limit

    def lift(self) -> None:
        """Removes the deadline and a handler's limit, because what comes next may take any time."""
        with self.lock:
            self.at, self.beginner, self.handler_limit = math.inf, None, None
            allow_cancel, self.allow_cancel = self.allow_cancel, None
        if self.trial_of:  # release it before the callbacks that follow the commit, because they may call the inbox
            self.trial_of.trial.release()
            self.trial_of = None
        if allow_cancel:
            allow_cancel()

    def schedule(self) -> None:
        self.timer = asyncio.get_running_loop().call_later(TICK_SECONDS, self.tick)

    def tick(self) -> None:
        if self.is_async:
            self.schedule()
        self.now += TICK_SECONDS
        with self.lock:
            if self.handler_limit and self.now > self.handler_limit[0]:
                with suppress(RuntimeError):  # the process has too many threads, so the next tick tries again
                    self.handler_limit[1]()
                    self.handler_limit = None
            awaits_begin = self.now > PROMPT_SECONDS and self.beginner and not self.beginner.in_transaction()
            if self.now <= self.at and not awaits_begin:
                return
            if (patience := self.patience) and not awaits_begin:  # statements that miss the same deadline count as one miss
                patience.misses = max(patience.misses, self.earlier_misses + 1)
            self.at, self.beginner = math.inf, None
            # If only the ROLLBACK hangs, the error before it still counts as the message's failure, and not as an outage.
            self.has_passed |= not self.is_rolling_back
            log.warning("%s: the database has not answered before the deadline, so its connection is discarded", self.consumer)
            try:
                self.cut(not self.is_committing())
            except Exception as error:  # the driver may have closed it just now
                log.warning("%s: cannot discard the connection: %r", self.consumer, error)


class Watchdog:
    """The thread that ticks the deadlines of all blocking consumers.

    Nobody waits for its lock: gevent may patch threading after this import, and the wait would then block all greenlets.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.deadlines: set[Deadline] = set()
        self.has_thread = threading.Lock()

    def add(self, deadline: Deadline) -> None:
        if self.has_thread.acquire(blocking=False):
            try:
                threading.Thread(target=self.run, args=[self.deadlines], name="sequential_inbox deadlines", daemon=True).start()
            except RuntimeError:  # the process has too many threads, so the next transaction tries again
                self.has_thread.release()
                raise
        self.deadlines.add(deadline)

    def run(self, deadlines: set[Deadline]) -> None:
        never = threading.Event()  # tests often mock time.sleep(), and each deadline would then pass at once
        while deadlines is self.deadlines:  # a greenlet survives a fork, and must then end
            for deadline in deadlines.copy():
                deadline.tick()
            never.wait(TICK_SECONDS)


watchdog = Watchdog()
if hasattr(os, "register_at_fork"):  # a child has no such thread, and must leave its parent's connections alone
    os.register_at_fork(after_in_child=watchdog.reset)
