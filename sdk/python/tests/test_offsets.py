"""Plays histories of a Kafka group against `Offsets` (K2): random ones, and those that the packages share."""

import json
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

from pytest import fail, mark
from sequential_inbox._kafka.offsets import Key, Offset, Offsets, Ticket

HISTORIES = json.loads((Path(__file__).parents[3] / "tests/conformance/offsets.json").read_text(encoding="utf-8"))
KEYS = {"a": ("orders", 0), "b": ("orders", 1)}


@dataclass(eq=False)
class Record:
    offset: int
    is_in_inbox: bool = False


@dataclass
class Partition:
    """One partition as the broker has it, and what our member does with it."""

    key: Key
    log: list[Record] = field(default_factory=list)
    committed: int | None = None
    position: int | None = None  # of our member, while it owns the partition
    read: list[tuple[Ticket, Record]] = field(default_factory=list)  # from the oldest unfinished one on
    owed: int = 0  # the offset that our member must commit, if the history is calm

    def end(self) -> int:
        return self.log[-1].offset + 1 if self.log else 0


class World:
    """In a *calm* history, the member only goes through rebalances in which it keeps its partitions."""

    def __init__(self, seed: int) -> None:
        self.random, self.is_calm, self.starts_at_end = Random(seed), seed % 3 == 0, seed % 2 == 0
        self.offsets, self.partitions = Offsets(), [Partition(("orders", it)) for it in range(2)]
        for it in self.partitions:
            self.assign(it)

    def produce(self, partition: Partition) -> None:
        """Compaction and transactions leave gaps."""
        partition.log.append(Record(partition.end() + self.random.choice([0, 0, 0, 2])))

    def read(self, partition: Partition) -> None:
        position = partition.position
        if position is not None and (record := next((it for it in partition.log if it.offset >= position), None)):
            [ticket] = self.offsets.read([(partition.key, record.offset, None)])
            partition.read.append((ticket, record))
            partition.position = record.offset + 1

    def finish(self, partition: Partition) -> None:
        if unfinished := [it for it in partition.read if not it[0].is_finished]:
            ticket, record = self.random.choice([unfinished[0], self.random.choice(unfinished)])
            record.is_in_inbox = True
            self.offsets.finish([ticket])
        while partition.read and partition.read[0][0].is_finished:
            partition.owed = max(partition.owed, partition.read.pop(0)[1].offset + 1)

    def commit(self, partition: Partition, succeeds: bool = True) -> None:
        if offset := self.offsets.due().get(partition.key):
            assert partition.position is not None, "another member's partition"
            assert offset.value >= (partition.committed or 0), "backwards"
            assert all(it.is_in_inbox for it in partition.log if it.offset < offset.value), "lost"
            self.offsets.note_stored(partition.key, offset)
            partition.committed = offset.value if succeeds else partition.committed
        if self.is_calm and partition.position is not None:
            assert (partition.committed or 0) >= partition.owed, "frozen"

    def assign(self, partition: Partition) -> None:
        start = partition.end() if self.starts_at_end and partition.committed is None else None
        is_known = self.starts_at_end or self.offsets.has_progress_in(partition.key)
        is_known &= self.is_calm or self.random.random() < 0.9
        self.offsets.assign(partition.key, partition.committed if is_known else None, start)
        partition.position = partition.committed or 0
        if start is not None:
            self.commit(partition)
            assert partition.committed == start, "no offset"

    def rebalance(self, partition: Partition) -> None:
        if partition.position is None:
            return self.assign(partition)
        self.commit(partition, succeeds=self.is_calm or self.random.random() < 0.7)
        self.offsets.revoke(partition.key)
        partition.position = None

    def let_another_member_read(self, partition: Partition) -> None:
        if partition.position is None:
            for it in [it for it in partition.log if it.offset >= (partition.committed or 0)][: self.random.randrange(20)]:
                it.is_in_inbox, partition.committed = True, it.offset + 1

    def restore_and_rewind(self, _: Partition) -> None:
        """Kafka has removed the member, and the database forgets even records beyond the group's offset."""
        self.offsets.lose({it.key for it in self.partitions if it.position is not None})
        for partition in self.partitions:
            partition.position, partition.committed = None, max((partition.committed or 0) - self.random.choice([0, 3, 20]), 0)
            for it in partition.log:
                it.is_in_inbox &= it.offset < partition.committed

    def lose_only(self, partition: Partition) -> None:
        """As if its topic were refused for a while. The member keeps the other partition."""
        self.offsets.lose({partition.key})
        partition.position = None

    def truncate(self, partition: Partition) -> None:
        """After an unclean election, other records have the offsets of some that the member has read."""
        if partition.position:
            cut = partition.position = max(partition.position - self.random.randint(1, 10), 0)
            partition.log = [it for it in partition.log if it.offset < cut] + [Record(cut)]
            partition.committed = min(partition.committed or 0, cut)
            self.read(partition)

    def step(self) -> None:
        weights: dict[Callable[[Partition], None], int]
        weights = {self.produce: 20, self.read: 40, self.finish: 35, self.commit: 10, self.rebalance: 4}
        if not self.is_calm:
            weights |= {self.let_another_member_read: 5, self.restore_and_rewind: 1, self.lose_only: 1, self.truncate: 1}
        [action] = self.random.choices(list(weights), list(weights.values()))
        action(self.random.choice(self.partitions))
        are_finished = [ticket.is_finished for it in self.partitions for ticket, _ in it.read]
        assert (self.offsets.unfinished, self.offsets.unacknowledged) == (are_finished.count(False), sum(are_finished))

    def drain(self, partition: Partition) -> None:
        if partition.position is None:
            self.assign(partition)
        self.produce(partition)
        while partition.read or partition.position != partition.end():
            self.read(partition)
            self.finish(partition)
        self.commit(partition)
        assert partition.committed == partition.end(), "a lag remains"


@mark.parametrize("seed", range(60))
def test_no_history_loses_a_record_or_sets_an_offset_back_or_freezes_it(seed: int) -> None:
    world = World(seed)
    for _ in range(1500):
        world.step()
    for it in world.partitions:
        world.drain(it)


@mark.parametrize("history", HISTORIES, ids=lambda it: it["name"])
def test_a_shared_history(history: dict[str, Any]) -> None:
    offsets = Offsets()
    unfinished: defaultdict[tuple[str, str], list[Ticket]] = defaultdict(list)
    for number, step in enumerate(history["steps"]):
        match step.split():
            case "assign", name, "none", "start", start:
                offsets.assign(KEYS[name], None, int(start))
            case "assign", name, committed:
                offsets.assign(KEYS[name], None if committed == "none" else int(committed))
            case "read", name, offset:
                unfinished[name, offset] += offsets.read([(KEYS[name], int(offset), None)])
            case "finish", name, offset:
                offsets.finish([unfinished[name, offset].pop(0)])
            case "revoke", name:
                offsets.revoke(KEYS[name])
            case "lose", name:
                offsets.lose({KEYS[name]})
            case "idle", name, position:
                offsets.note_position(KEYS[name], Offset(int(position)))
            case "recreate", name:
                offsets.forget(KEYS[name][0])
            case "commit", *expected:
                due = offsets.due()
                assert [f"{name}={due[key].value}" for name, key in KEYS.items() if key in due] == expected, f"step {number}"
                for key, it in due.items():
                    offsets.note_stored(key, it)
            case _:
                fail(f"unknown step: {step}")
