"""Gives back polled messages that will not run here, so that their leases do not expire and count as crashes."""

from collections import OrderedDict, deque
from collections.abc import Iterable
from itertools import groupby

from .._inbox.errors import is_outage, sqlstate
from .._processing.policy import MAX_MESSAGES
from .._processing.processor import Job, Processor

LOCKED = "55P03"


def runs(jobs: Iterable[Job]) -> list[list[Job]]:
    """Groups adjacent messages of one context into a *run*. A message without a context is a run of its own."""
    groups = groupby(jobs, lambda it: id(it) if it.message.context is None else it.message.context)
    return [list(run) for _, run in groups]


class Leases:
    def __init__(self, processor: Processor) -> None:
        self.processor = processor
        # The runs that an outage has kept us from giving back. No poll starts before this is empty, so it stays small.
        self.owed: deque[list[Job]] = deque()
        # The message_id of each message whose handler has lost its connection, as an ordered set.
        self.interrupted: OrderedDict[int | None, None] = OrderedDict()

    async def give_back(self, jobs: Iterable[Job]) -> None:
        for run in runs(jobs):
            if self.owed or not await self.try_to_give_back(run):
                self.owed.append(run)

    def remember(self, interrupted: list[Job], others: Iterable[Job], has_lost_connection: bool) -> None:
        """Keeps the interrupted run and the worker's other messages, to give them back after the outage (W30).

        If a message's handler loses its connection twice, it may be crashing the server. Its lease is then left to expire,
        which counts as a crash.
        """
        key = interrupted[0].message.message_id
        if not (has_lost_connection and key in self.interrupted):
            self.owed.append(interrupted)
        if has_lost_connection:
            self.interrupted[key] = None
            if len(self.interrupted) > MAX_MESSAGES:
                self.interrupted.popitem(last=False)
        self.owed.extend(runs(others))

    def forget(self, finished: Job) -> None:
        self.interrupted.pop(finished.message.message_id, None)

    async def settle(self) -> bool:
        """Gives back all runs in `owed`. Returns false if the outage goes on."""
        while self.owed:
            if not await self.try_to_give_back(self.owed[0]):
                return False
            self.owed.popleft()
        return True

    async def try_to_give_back(self, run: list[Job]) -> bool:
        """Returns false in an outage.

        The inbox accepts the call only for the message whose turn it is in its context, and then frees the whole run.
        """
        try:
            for it in run:
                if await self.processor.inbox.give_back(it.arguments):
                    break
        except Exception as error:
            if sqlstate(error) != LOCKED:
                self.processor.log_failure(run[0].message, error, "it could not be given back")
            return not is_outage(error)
        return True
