"""Deadlines for statements that may have a good reason to wait: for a running handler, or for the synchronous standby.

See W28 and W40.
"""

import os
import threading
from datetime import timedelta
from weakref import WeakKeyDictionary

from .._styles.style import Style
from .errors import CommitWaits

MARGIN_SECONDS = 10
# A longer wait could outlast a lease or the idle_in_transaction_session_timeout, which uses an attempt.
TRIAL_WAIT_SECONDS = 1
TRIAL_WAIT_STEPS = 20


class Patience:
    """The time limit of one kind of statement. It doubles after each miss, until a slow but healthy statement can finish."""

    misses = 0  # how many deadlines in a row have passed

    def seconds(self, lease: timedelta) -> float:
        return (lease.total_seconds() + MARGIN_SECONDS) * 2.0**self.misses


class Commits(Patience):
    """The time limit of one pool's COMMITs.

    If we abandon a COMMIT, its session goes on waiting for the standby. So that such sessions do not pile up, only one
    COMMIT at a time is tried after a miss. That one is the *trial*.
    """

    def __init__(self) -> None:
        self.trial = threading.Lock()  # nobody blocks on it, so it suits tasks and greenlets too

    async def wait_for_trial(self, style: Style, claims: bool = False) -> bool:
        """Waits until no trial is running, and raises CommitWaits after a second.

        If `claims` is set and the last COMMIT has missed its deadline, the caller becomes the trial. It then gets true, and
        must release `trial`.
        """
        for _ in range(TRIAL_WAIT_STEPS):
            is_trial = claims and self.misses > 0
            if self.trial.acquire(blocking=False) if is_trial else not self.trial.locked():
                return is_trial
            await style.wait(style.event(), TRIAL_WAIT_SECONDS / TRIAL_WAIT_STEPS)
        raise CommitWaits("an earlier COMMIT is still waiting, probably for the synchronous standby")


def commits_of(pool: object) -> Commits:
    return pools.get(pool) or pools.setdefault(pool, Commits())


pools: WeakKeyDictionary[object, Commits] = WeakKeyDictionary()
if hasattr(os, "register_at_fork"):  # in a child, the parent's trial would never end
    os.register_at_fork(after_in_child=pools.clear)
