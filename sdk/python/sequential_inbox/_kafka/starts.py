"""Ends a loop of crashes that a record causes.

The inbox counts crashes only for stored messages, and Kafka redelivers a record for ever. So the loop counts how often
a process has begun to read a partition at the same record. From the third start on, it stores that partition's records
instead of running them, and the workers find the one that is to blame (W20).

Behind the first record, thousands can follow that have already run. The loop therefore goes on storing up to the end of
the first poll that has a new message. If the culprit comes later still, each further start gets a poll closer to it.
"""

import logging

from .._inbox.errors import kind_and_stack, note_record
from .._inbox.message import Message, Outcome
from .._scheduler.scheduler import Scheduler
from .identify import place

SUFFIX = ": starts"
MAX_NAME_BYTES = 512  # of a consumer. An id can have twice as many, which leaves room for the record.
THIRD_START = "%s: this is the third start at the record %s, so the next records are stored in case one crashes the process"

log = logging.getLogger("sequential_inbox")


class Starts:
    def __init__(self, scheduler: Scheduler, group: str) -> None:
        self.scheduler, self.processor, self.policy = scheduler, scheduler.processor, scheduler.policy
        self.group = shortened(group, MAX_NAME_BYTES)
        self.counted: set[str] = set()  # the partitions that this loop has read
        self.storing: set[str] = set()
        self.ending: set[str] = set()  # those of `storing` that have had a new message in this poll
        self.has_stored = False  # whether it has stored a new message

    async def count(self, messages: list[Message]) -> None:
        """Counts a start for each partition that this loop has not read before."""
        firsts = {partition: it for it in reversed(messages) if (partition := partition_of(it)) not in self.counted}
        self.counted.update(firsts)
        if not firsts or self.policy.test_pool:
            return
        name = shortened(self.policy.name, MAX_NAME_BYTES - len(SUFFIX)) + SUFFIX
        try:
            are_third = await self.processor.inbox.count_twice(name, [self.id_of(it) for it in firsts.values()])
        except Exception as error:  # the records themselves will meet it again, and report it
            log.debug("%s: a start is not counted after %s\n%s", self.policy.name, *kind_and_stack(error))
            return
        finally:  # the reader may never need a connection again, and Django would keep it open
            self.processor.style.close_connections()
        for (partition, message), is_third in zip(firsts.items(), are_third, strict=True):
            if is_third:
                self.storing.add(partition)
                log.warning(THIRD_START, self.policy.name, place(message))

    def id_of(self, message: Message) -> str:
        """The timestamp tells the record from one at the same offset of an earlier topic with this name."""
        return f"{self.group} {place(message)} {(message.headers or {}).get('kafka_timestamp', '')}"

    def suspect_partition(self, message: Message) -> str | None:
        """Returns the message's partition if its records must be stored."""
        return partition if self.storing and (partition := partition_of(message)) in self.storing else None

    async def store(self, partition: str, message: Message) -> Outcome:
        """`message` is that of a record, or what an override of process_batch() has made of it."""
        try:
            is_new = await self.scheduler.put(message, None)
        except Exception as error:
            note_record(error, message.headers)
            raise
        if is_new:
            self.ending.add(partition)
            self.has_stored = True
        return "not_taken"

    def end_poll(self) -> None:
        self.storing -= self.ending
        self.ending.clear()


def partition_of(message: Message) -> str:
    return place(message).rpartition("@")[0]


def shortened(text: str, size: int) -> str:
    return text.encode()[:size].decode(errors="ignore")
