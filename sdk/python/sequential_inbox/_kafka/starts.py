"""Tells the inbox where the reader starts in each partition, and acts on the two answers.

- **How many processes have started at that record.** Kafka redelivers a record that crashes the process for ever, because
  the inbox counts crashes only for stored messages. From the third start on, the partition's records are therefore marked
  as suspects, until one of them was new to the inbox (K3). Thousands before that one may have run already.
- **Which records the consumer has read so long ago that it may have forgotten their ids.** The inbox checks each of those
  before it runs, and ends the loop if it could run twice.
"""

import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from uuid import uuid4

from .._inbox.errors import is_outage, note_record, sqlstate
from .._inbox.values import as_stored
from .._processing.processor import Processor
from .._processing.suspects import Mark
from .._workers.workers import NOT_ALLOWED, NOT_INSTALLED
from .client import Record
from .ending import Ending
from .identify import place
from .offsets import Key
from .repeats import repeat

SUSPECT_STARTS = 3
THIRD_START = "%s: this is the third start at the record %s, so the next records are stored in case one crashes the process"

log = logging.getLogger("sequential_inbox")


@dataclass(eq=False)
class Start:
    """The inbox's answer to the last start in a partition."""

    reading: int | None = None  # of the tickets to which it applies
    check_below: int = 0  # an offset
    check_before: int = 0  # a timestamp
    is_suspect: bool = False


class Starts:
    def __init__(self, processor: Processor, ending: Ending, group: str) -> None:
        self.processor, self.policy, self.ending, self.group = processor, processor.policy, ending, group
        self.reader_id = str(uuid4())  # the inbox counts a repeated start of this loop only once
        self.partitions: defaultdict[Key, Start] = defaultdict(Start)
        self.is_repeating = False  # whether the last call of the inbox has failed
        self.has_stored = False  # whether a suspect was new to the inbox
        self.left_to_workers = 0  # the stored suspects, and the messages that may have been buffered behind them
        self.is_buffering = False  # whether each call of process_batch() since the last suspect has left some of those

    def has_started(self, key: Key) -> bool:
        """Any thread can call it."""
        return key in self.partitions

    async def admit(self, records: list[Record]) -> None:
        """Returns once these records may run. Ordinarily that takes no statement."""
        if self.policy.test_pool:  # a test runs the same records again on purpose
            return
        if firsts := {it.key: it for it in reversed(records) if self.must_start(it)}:
            await self.insist(self.start, list(reversed(firsts.values())))
        if (old := [it for it in records if self.must_check(it)]) and (refusal := await self.insist(self.check, old)):
            raise RuntimeError(refusal)

    def must_start(self, record: Record) -> bool:
        start = self.partitions.get(record.key)
        return start is None or start.reading != record.ticket.reading

    def must_check(self, record: Record) -> bool:
        start = self.partitions[record.key]
        return record.ticket.offset < start.check_below and record.timestamp < start.check_before

    async def start(self, firsts: list[Record]) -> None:
        answers = await self.processor.inbox.start_reading(self.group, self.reader_id, *names_and_timestamps(firsts))
        for record, (count, check_below, check_before) in zip(firsts, answers, strict=True):
            start = self.partitions[record.key]
            if count >= SUSPECT_STARTS and not start.is_suspect:
                log.warning(THIRD_START, self.policy.name, place(record.message))
            start.reading, start.is_suspect = record.ticket.reading, count >= SUSPECT_STARTS
            start.check_below, start.check_before = check_below, check_before

    async def check(self, records: list[Record]) -> str | None:
        messages = [as_stored(it.message) for it in records]
        return await self.processor.inbox.check_replay(*names_and_timestamps(records), messages)

    async def insist[T](self, call: Callable[[list[Record]], Awaitable[T]], records: list[Record]) -> T:
        """Repeats the call until it succeeds. Each failure counts as an error of the first message, which waits for it."""

        async def attempt() -> T:
            try:
                return await call(records)
            except Exception as error:
                self.is_repeating = True
                span = self.processor.span(records[0].message)
                span.fail(error)
                span.end("error")
                note_record(error, records[0].message.headers)
                raise
            finally:  # the reader may never need a connection again, and Django would keep it open
                self.processor.style.close_connections()

        result = await repeat(self.ending, attempt, is_fatal=lacks_inbox)
        self.is_repeating = False
        return result

    def by_mark(self, records: list[Record]) -> list[tuple[Mark | None, list[Record]]]:
        """Splits the records into runs, so that each has either no suspect, or only those of one partition."""
        runs = groupby(records, lambda it: start if (start := self.partitions.get(it.key)) and start.is_suspect else None)
        return [(partial(self.note_stored, start) if start else None, list(run)) for start, run in runs]

    def note_stored(self, start: Start) -> None:
        """Any thread can call it. The records that are marked already stay suspects."""
        start.is_suspect, self.has_stored, self.is_buffering = False, True, True

    def note_outcomes(self, outcomes: object, messages: int) -> None:
        """Takes the result of process_batch(), which can be anything if that is overridden."""
        if self.is_buffering:
            left = outcomes.count("not_taken") if isinstance(outcomes, list) else messages
            self.left_to_workers, self.is_buffering = self.left_to_workers + left, left > 0


def names_and_timestamps(records: list[Record]) -> tuple[list[str], list[int]]:
    return [place(it.message) for it in records], [it.timestamp for it in records]


def lacks_inbox(error: Exception) -> bool:
    """Returns whether the inbox is missing, too old, or closed to this role. No repeat could help then."""
    return sqlstate(error) in (*NOT_INSTALLED, NOT_ALLOWED) and not is_outage(error)
