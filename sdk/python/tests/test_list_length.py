"""The length of a bulk handler's lists follows its failures (W45)."""

from typing import Any

from sequential_inbox import Message, Permanent
from sequential_inbox._processing.list_length import ListLength

from stacks import started


def test_the_length_is_a_third_of_the_average_gap() -> None:
    length, seen = ListLength(500), []
    for run in 300, 700, 0, 0:
        length.after_finished(run)
        seen.append(length.messages())
        length.after_failure()
    assert (seen, length.messages()) == ([500, 233, 133, 100], 80)


def test_a_list_is_never_longer_than_the_batch_size() -> None:
    (length := ListLength(10)).after_failure()
    assert length.messages() == 10


def test_lists_shrink_after_a_failure_and_grow_again() -> None:
    async def handle(db: Any, given: list[Message]) -> None:
        lengths.append(len(given))
        if given[0].id == "bad":
            raise Permanent

    lengths: list[int] = []
    with started("pool") as stack:
        consumer = stack.bulk_consumer("plain", handle, batch_size=125)
        consumer.process(Message("bad"))
        consumer.process_batch(Message(str(it)) for it in range(575))
    assert lengths == [1, 80, 80, 80, 80, 106, 125, 24]
