"""The timers of lists that have conflicted (K1), on a clock of the test. tests/kafka has the rest."""

import math
from time import perf_counter
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from pytest import mark
from sequential_inbox import Message
from sequential_inbox._scheduler.caution import Caution, Running

from stacks import started
from topics import BOTH_STYLES, Topic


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
    with started(name, size=6) as stack, patch("sequential_inbox._scheduler.schedule.time", clock):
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
