"""The search for the bad message of a list, with and without a hint."""

from collections.abc import Callable, Iterator
from typing import Any

from pytest import LogCaptureFixture, fixture, mark
from sequential_inbox import Message, Permanent, Postpone

from stacks import NAMES, Stack, started
from support import ledger

IDS = "abcdefghij"
WITHOUT_HINT = "abcdefghij ab cd c d ef gh ij"


@fixture(scope="module")
def stack() -> Iterator[Stack]:
    with started("pool") as it:
        yield it


def search(stack: Stack, bad: str, error: Callable[[Message], Exception], outcome: str = "dead_letter") -> str:
    """Returns the lists that the handler has got. With headers, it gets copies of the messages."""

    async def handle(db: Any, given: list[Message]) -> None:
        calls.append("".join(str(it.id) for it in given))
        for it in given:
            await stack.book(db, it)
            if it.id == bad:
                raise error(it)

    calls: list[str] = []
    outcomes = stack.run(stack.bulk_consumer("plain", handle).process_batch(Message(it, headers={}) for it in IDS))
    assert outcomes == [outcome if it == bad else "processed" for it in IDS] and ledger() == list(IDS.replace(bad, ""))
    return " ".join(calls)


@mark.parametrize("name", NAMES)
def test_the_named_message_runs_alone(name: str, caplog: LogCaptureFixture) -> None:
    with started(name) as own:
        assert search(own, "d", lambda it: Permanent("bad", about=it)) == "abcdefghij abc d efghij"
    assert "lists fail" not in caplog.text


@mark.parametrize(("bad", "calls"), [("a", "abcdefghij a bcdefghij"), ("j", "abcdefghij abcdefghi j")])
def test_a_wrapped_postponement_can_name_either_end(stack: Stack, bad: str, calls: str) -> None:
    assert search(stack, bad, lambda it: ExceptionGroup("tasks", [Postpone(60, about=it)]), "postponed") == calls


@mark.parametrize(("about", "calls"), [
    (Message("e"), "abcdefghij abcd a b c d e fghij"),
    (Message("stranger"), WITHOUT_HINT), (Message("d", type="other"), WITHOUT_HINT), ("d", WITHOUT_HINT),
])
def test_a_wrong_hint_changes_no_outcome(stack: Stack, about: Any, calls: str) -> None:
    assert search(stack, "d", lambda _: Permanent(about=about)) == calls


def test_hints_at_most_double_the_cost_if_every_message_fails(stack: Stack) -> None:
    def lengths(has_hints: bool) -> list[int]:
        async def handle(db: Any, given: list[Message]) -> None:
            calls.append(len(given))
            raise Permanent(about=given[0] if has_hints else None)

        calls: list[int] = []
        outcomes = stack.bulk_consumer(str(has_hints), handle).process_batch(Message(str(it)) for it in range(40))
        assert outcomes == ["dead_letter"] * 40
        return calls

    plain, hinted = lengths(False), lengths(True)
    assert len(hinted) <= 2 * len(plain) and sum(hinted) <= 2 * sum(plain)
