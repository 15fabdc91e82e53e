"""The length of a bulk handler's lists follows its failures (W45)."""

from sequential_inbox._processing.list_length import ListLength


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
