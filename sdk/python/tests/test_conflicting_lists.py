"""After a bulk handler's lists have conflicted, kafka.consume() runs fewer of them at once (K1)."""

import math
from collections.abc import Iterator
from time import perf_counter
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from pytest import LogCaptureFixture, fixture, mark
from sequential_inbox import Message
from sequential_inbox._scheduler.caution import Caution, Running

from stacks import Stack, started
from support import ledger, stored
from topics import BOTH_STYLES, Topic

WARNING = "lists have conflicted with each other, so fewer run at once for ten minutes: let the handler lock its rows in sorted"
SLOW_LIST_SECONDS = "sequential_inbox._scheduler.caution.SLOW_LIST_SECONDS"


@fixture
def topic() -> Iterator[Topic]:
    """It has four full lists. On a busy machine, one of them could seem to hang, or meet the limits of a batch."""
    with patch(SLOW_LIST_SECONDS, math.inf), patch("sequential_inbox._inbox.calls.BATCH_LIMITS", "'0'"):
        (it := Topic()).send_together((f"m{number}", f"m{number}".encode()) for number in range(400))
        yield it


class Conflicting:
    """A bulk handler whose first four lists wait for each other, and then fail. A list with the id `hangs` waits for the stop."""

    def __init__(self, stack: Stack, topic: Topic, error: str) -> None:
        self.stack, self.topic, self.error = stack, topic, error
        self.lengths: list[int] = []
        self.consumer = stack.bulk_consumer("billing", self.handle, concurrency=4, batch_size=100)

    async def handle(self, db: Any, given: list[Message]) -> None:
        is_in_first_round = len(self.lengths) < 4
        self.lengths.append(len(given))
        if is_in_first_round:
            await self.stack.until(lambda: len(self.lengths) >= 4)
            await self.fail(db)
        if given[0].id == "hangs":
            await self.stack.until(self.topic.stop.is_set)
        elif not await self.stack.execute(db, "SELECT pg_try_advisory_xact_lock(1)"):  # another list runs beside this one
            await self.fail(db)
        ids = " ".join(str(it.id) for it in given)
        await self.stack.execute(db, f"INSERT INTO ledger (message_id) SELECT string_to_table('{ids}', ' ')")

    async def fail(self, db: Any) -> None:
        await self.stack.execute(db, f"DO 'BEGIN RAISE {self.error}; END'")


@mark.parametrize(("name", "error"), [("psycopg2", "deadlock_detected"), ("asyncpg", "serialization_failure")])
def test_they_conflict_once_and_go_back_whole(name: str, error: str, topic: Topic, caplog: LogCaptureFixture) -> None:
    with started(name, size=6) as stack:
        lists = Conflicting(stack, topic, error)
        topic.consume_while(stack, lists.consumer, lambda: stack.until(lambda: len(ledger()) == 400))
    assert (lists.lengths, stored(), topic.committed(), caplog.text.count(WARNING)) == ([100] * 8, [], 400, 1)


@mark.parametrize("name", BOTH_STYLES)
def test_a_list_that_hangs_afterwards_holds_back_no_other(name: str, topic: Topic, caplog: LogCaptureFixture) -> None:
    async def scene() -> None:
        await stack.until(lambda: len(ledger()) == 400)
        assert WARNING in caplog.text
        topic.send_ids("hangs")
        await stack.until(lambda: len(lists.lengths) == 9)
        topic.send_ids("a1 b1")
        with patch(SLOW_LIST_SECONDS, 0.1):
            await stack.until(lambda: len(ledger()) == 402)

    with started(name, size=6) as stack:
        lists = Conflicting(stack, topic, "deadlock_detected")
        topic.consume_while(stack, lists.consumer, scene)
    assert ledger()[400:] == ["a1", "b1", "hangs"]


def test_no_list_starts_beside_the_parts_of_one_that_has_conflicted() -> None:
    """With 200 messages, two lists may run. The parts of the loser would otherwise lose against each new list."""
    caution, loser = Caution(), Running(active_at=10)
    assert caution.next_list_at([loser], 200) == -math.inf
    loser.has_conflicted = True
    assert caution.next_list_at([loser], 200) == 15


@mark.parametrize("name", BOTH_STYLES)
def test_a_list_is_not_slow_as_long_as_its_parts_finish(name: str) -> None:
    """By the test's clock, each call takes four seconds. The third fails, so its list runs in eight parts."""

    async def handle(db: Any, given: list[Message]) -> None:
        lengths.append(len(given))
        if len(lengths) <= 2:
            await stack.until(lambda: len(lengths) >= 2)
        else:
            seconds.append(4)
        if len(lengths) <= 3:
            await stack.execute(db, "DO 'BEGIN RAISE deadlock_detected; END'")

    lengths: list[int] = []
    seconds: list[int] = []
    (topic := Topic()).send_together((f"m{number}", None) for number in range(200))
    clock = SimpleNamespace(monotonic=lambda: sum(seconds) + perf_counter() / 1000, perf_counter=perf_counter)
    with started(name, size=6) as stack, patch("sequential_inbox._scheduler.dispatcher.time", clock):
        consumer = stack.bulk_consumer("billing", handle, concurrency=2, batch_size=100)
        topic.consume_while(stack, consumer, lambda: stack.until(lambda: sum(lengths[3:]) == 200))
    assert lengths == [100] * 3 + [13] * 7 + [9, 100]


def test_only_one_list_runs_in_parts_unless_that_hangs() -> None:
    caution, loser = Caution(), Running(active_at=30, has_conflicted=True)
    caution.begin(10)
    assert [caution.must_give_way(taken_at, [loser]) for taken_at in (9, 29, 31)] == [False, True, False]


def test_parts_that_time_out_do_not_hold_back_other_lists() -> None:
    caution, waiting = Caution(), Running(active_at=10)
    caution.note_transaction(waiting, 20, is_useful=False, now=30)
    caution.note_transaction(waiting, 1, is_useful=True, now=31)
    assert caution.next_list_at([waiting], 0) == 15
