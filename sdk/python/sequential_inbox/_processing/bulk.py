"""Passes lists of messages to a bulk handler, and splits a list that fails until the bad message runs by itself (W43).

The handler's error can name the bad message in `about`. That *hint* shortens the search.
"""

import logging
import math
from collections.abc import Iterable
from functools import partial
from itertools import compress
from operator import attrgetter

from .._inbox.errors import StricterIsolation, decision, is_conflict, log_text, sqlstate, stricter_isolation
from .._inbox.isolation import Isolation
from .._inbox.message import Message, Outcome
from .batch_size import BatchSize
from .batches import Batches, Single, arrays, refuse_suspects, within_payload_limit
from .policy import is_bulk
from .processor import Job, Processor, Search, Stage, is_blameless
from .suspects import TakenSuspect
from .telemetry import Ending

PARTS = 8
# If every message of a list fails, more hints than this would run each message over twice as often as a search without
# hints.
MAX_HINTS = 2

# A bulk handler gets another task only for so many messages, because shorter lists only fill the CPUs.
BULK_MESSAGES_PER_TASK = 100

log = logging.getLogger("sequential_inbox")


class Lists(Batches):
    """Works through messages like Batches, but calls a bulk handler once for all messages of a transaction."""

    async def step(self) -> list[tuple[Job, Outcome]]:
        finished = await super().step()
        succeeded = [job for job, outcome in finished if outcome in ("processed", "not_taken")]
        self.processor.list_length.after_finished(len(succeeded))
        for job in succeeded:
            if job.search:
                self.count_success(job.search)
        return finished

    def count_success(self, search: Search) -> None:
        """Warns if all messages of a failed list have now succeeded, so that none of them was the cause.

        It warns once for each reason, so that a chance deadlock does not use up the warning about a handler's bug.
        """
        search.left -= 1
        if search.left == 0 and self.processor.vain_searches.setdefault(search.reason, search) is search:
            log.warning("%s: lists fail although each of their messages succeeds: %s", self.policy.name, search.reason)

    def next_group(self) -> list[Job]:
        group = self.leading()
        end = next((index + 1 for index, it in enumerate(group) if it.ends_part), len(group))
        group = within_payload_limit(group[:end])
        return group if len(group) > 1 else []

    async def run_together(self, group: list[Job]) -> list[Outcome]:
        """Repeats the list if its handler asks for a stricter isolation level.

        If it then fails, its parts begin at the consumer's level again. The handler may not ask for them, and if it takes a
        lock and then reads, the stricter level would hide what the lock's last holder has committed.
        """
        isolation = self.policy.isolation
        while True:  # each round has a stricter level
            attempt = partial(self.run_list, group, isolation)
            try:
                return await (attempt() if isolation == self.policy.isolation else self.processor.turns.run(attempt))
            except StricterIsolation as request:
                isolation = request.level

    async def run_list(self, group: list[Job], isolation: Isolation | None) -> list[Outcome]:
        processor, policy, messages = self.processor, self.policy, [it.message for it in group]
        span, deadline, stage = processor.span(messages), self.inbox.transactions.deadline(), Stage.TAKE
        try:
            with span:
                async with self.inbox.transactions.run(deadline, isolation) as transaction:
                    if any(taken := await self.inbox.take_list(transaction, arrays(group))):
                        refuse_suspects(group, taken)
                        stage = Stage.HANDLER
                        await processor.handlers.run(transaction, list(compress(messages, taken)), in_batch=False)
                        stage = Stage.DONE
                        await self.inbox.done(transaction)
                        stage = Stage.COMMIT
        except TakenSuspect:
            span.end("repeated")
            return await self.store(group)
        except BaseException as error:
            if processor.is_interruption(error):
                span.fail(error)
                endings: list[Ending] = ["error"] * len(group)
                span.end(*endings)
                raise
            span.end("repeated")
            if stage is Stage.TAKE and group[0].stays_untouched(error):
                raise
            if isinstance(error, SystemExit):
                self.exit = error
            if level := stricter_isolation(error, isolation):
                raise StricterIsolation(level) from error
            group[0].has_conflicted = is_conflict(error)
            if isolation != policy.isolation:
                processor.turns.note_failure(error)
            reason = sqlstate(error) or type(error).__name__
            if is_blameless(error, stage, deadline):
                probe_outage(group)
            else:
                split(group, named_index(group, error), Search(reason, len(group)))
            log.info("%s: a list of %d messages is rolled back after %s", policy.name, len(group), reason)
            log_text(policy.name, "a list", error)
            return []
        if isolation != policy.isolation:
            processor.turns.note_success()
        outcomes: list[Outcome] = ["processed" if it else "not_taken" for it in taken]
        span.end(*outcomes)
        return outcomes


def named_index(group: list[Job], error: BaseException) -> int | None:
    """Finds the message that the error names in `about`. It compares values, because the handler may have got a copy."""
    request = decision(error)
    if request is None or not isinstance(request._about, Message):
        return None
    key = attrgetter("id", "type", "context")
    return next((index for index, it in enumerate(group) if key(it.message) == key(request._about)), None)


def split(group: list[Job], named: int | None, search: Search) -> None:
    """Marks where the parts of a failed list end. `named` is the index of the message that the error has named, if any.

    Such a hint makes three parts: the messages before the named one, that one, and the rest. If many messages fail, the
    whole rest would run again after each hint, at a quadratic cost. After MAX_HINTS, the list is therefore also split into
    equal parts, and each of those parts may follow one more hint.
    """
    ends, hints = [group[-1]], group[0].hints
    if named is not None:
        ends += group[max(named - 1, 0) : named + 1]
    if named is not None and hints < MAX_HINTS:
        hints += 1
    else:
        length = math.ceil(len(group) / PARTS)
        ends += group[length - 1 :: length]
        hints = min(hints, MAX_HINTS - 1)
    for it in ends:
        it.ends_part = True
    for it in group:
        it.hints, it.search = hints, search


def probe_outage(group: list[Job]) -> None:
    """Plans how a list goes on after an outage. No message is to blame, so splitting the list would find nothing.

    The first message runs by itself, which raises if the outage lasts. The rest is tried as one list. If that list meets an
    outage too, its messages run one by one, because each of them would otherwise cost another failed list.
    """
    for it in group if group[0].has_met_outage else group[:1]:
        it.runs_alone = True
    for it in group:
        it.has_met_outage = True
    group[-1].ends_part = True  # keeps the rest with its task in the Kafka loop, whose queue would forget the outage


def lists_or_batches(processor: Processor, size: BatchSize, todo: Iterable[Job], process: Single) -> Batches:
    return (Lists if is_bulk(processor.policy) else Batches)(processor, size, todo, process)
