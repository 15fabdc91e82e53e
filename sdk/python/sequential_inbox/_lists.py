"""Passes lists to a bulk handler, and splits a list that fails until the bad message runs by itself (W43)."""

import logging
import math
from collections.abc import Iterable
from itertools import compress
from typing import Any

from ._batch_size import BatchSize
from ._batches import Batches, Single, arrays, within_payload_limit
from ._errors import sqlstate
from ._message import Outcome
from ._processor import Delivery, Processor, Stage, is_blameless
from ._telemetry import Ending

PARTS = 8

log = logging.getLogger("sequential_inbox")


class Lists(Batches):
    def next_group(self) -> list[Delivery]:
        group = self.leading()
        end = next((index + 1 for index, it in enumerate(group) if it.ends_part), len(group))
        group = within_payload_limit(group[:end])
        return group if len(group) > 1 else []

    async def run_together(self, group: list[Delivery]) -> list[Outcome]:
        consumer, messages = self.consumer, [it.message for it in group]
        span, deadline, stage = consumer._span(messages), consumer._deadline(), Stage.TAKE
        try:
            with span:
                async with consumer._transaction(deadline, consumer.isolation) as transaction:
                    if any(taken := await consumer._take_list(transaction, arrays(group))):
                        stage = Stage.HANDLER
                        await consumer._handle_in_time(transaction, list(compress(messages, taken)), in_batch=False)
                        stage = Stage.DONE
                        await consumer._done(transaction)
                        stage = Stage.COMMIT
        except BaseException as error:
            if consumer._is_interruption(error):
                span.fail(error)
                endings: list[Ending] = ["error"] * len(group)
                span.end(*endings)
                raise
            span.end("repeated")
            if stage is Stage.TAKE and group[0].is_handed_over(error):
                raise
            if isinstance(error, SystemExit):
                self.exit = error
            if is_blameless(error, stage, deadline):
                probe_outage(group)
            else:
                split(group)
            reason = sqlstate(error) or type(error).__name__
            log.info("%s: a list of %d messages is rolled back after %s", consumer.name, len(group), reason)
            return []
        outcomes: list[Outcome] = ["processed" if it else "not_taken" for it in taken]
        span.end(*outcomes)
        return outcomes


def split(group: list[Delivery]) -> None:
    length = math.ceil(len(group) / PARTS)
    for it in *group[length - 1 :: length], group[-1]:
        it.ends_part = True


def probe_outage(group: list[Delivery]) -> None:
    """No message is to blame, so a search would find nothing. The first runs by itself, and raises if the outage lasts.

    If the rest fails like that again, its messages run one by one, or each of them would cost another failed list.
    """
    for it in group if group[0].has_met_outage else group[:1]:
        it.runs_by_itself = True
    for it in group:
        it.has_met_outage = True


def lists_or_batches(consumer: Processor[Any], size: BatchSize, todo: Iterable[Delivery], process: Single) -> Batches:
    return (Lists if consumer._is_bulk() else Batches)(consumer, size, todo, process)
