"""When a bulk consumer's workers pause (W44). The conformance suite counts their transactions."""

from collections.abc import Iterable

from pytest import mark
from sequential_inbox._workers.trickle import Flow, Trickle

HOUR = 3600


def run(trickle: Trickle, numbers: Iterable[int]) -> Flow:
    """Polls one message of each context, and finishes the list."""
    assert trickle.seconds_left() == 0
    contexts = [str(it) for it in numbers]
    trickle.begin_poll()
    flow = trickle.end_poll(contexts)
    if contexts:
        trickle.end_list(flow, contexts)
    return flow


@mark.parametrize("follow_up", [[], [3, 4]])
def test_a_trickle_pauses_after_its_follow_up_until_a_put(follow_up: list[int]) -> None:
    trickle = Trickle(100, HOUR)
    assert run(trickle, range(3)) is Flow.TRICKLE
    run(trickle, follow_up)
    assert trickle.seconds_left() > 0
    trickle.interrupt()
    assert run(trickle, [9]) is Flow.TRICKLE


def test_a_chain_in_a_trickle_needs_no_pause() -> None:
    trickle = Trickle(100, HOUR)
    run(trickle, [0, 1])
    assert {run(trickle, [0, other]) for other in range(2, 11)} == {Flow.BACKLOG}


@mark.parametrize("follow_up", [[], [1, 2]])
def test_a_busy_context_that_the_follow_up_has_missed_ends_the_pause(follow_up: list[int]) -> None:
    trickle = Trickle(100, HOUR)
    run(trickle, [0])
    run(trickle, follow_up)
    trickle.interrupt()
    assert run(trickle, [0]) is Flow.BACKLOG


def test_polls_after_a_suspect_never_pause() -> None:
    trickle = Trickle(100, HOUR)
    for context in range(3):
        trickle.note_suspect()
        assert run(trickle, [context]) is Flow.BACKLOG


@mark.parametrize(("enough", "length"), [(100, 100), (0, 1)])
def test_long_polls_and_single_message_handlers_never_pause(enough: int, length: int) -> None:
    trickle = Trickle(enough, HOUR)
    assert {run(trickle, range(start, start + length)) for start in (0, 100, 200)} == {Flow.BACKLOG}
