"""Several consumers at the gate for suspects, step by step."""

from unittest.mock import patch

from sequential_inbox._workers.gate import Gate

from support import NEVER


def test_a_suspect_waits_for_the_polls_in_flight() -> None:
    gate = Gate()
    assert gate.enter("a") and gate.enter("b") and gate.close()
    gate.leave("a")
    assert gate.has_polls() and not gate.close() and not gate.enter("c")
    gate.leave("b")
    assert not gate.has_polls()


def test_all_that_have_waited_poll_before_the_next_suspect() -> None:
    gate = Gate()
    assert gate.close() and not gate.enter("b") and not gate.enter("c")
    gate.open()
    with patch("sequential_inbox._workers.gate.INVITATION_SECONDS", NEVER.total_seconds()):
        assert not gate.enter("a") and gate.enter("b") and gate.close()
    gate.leave("b")
    assert gate.has_polls() and gate.enter("c")
    gate.leave("c")
    assert not gate.has_polls() and not gate.enter("c")


def test_a_poll_that_hangs_does_not_keep_an_open_gate_to_itself() -> None:
    gate = Gate()
    assert gate.close() and not gate.enter("b")
    gate.open()
    with patch("sequential_inbox._workers.gate.INVITATION_SECONDS", 0):
        assert gate.enter("b") and gate.enter("a")
