"""The headline of a real error, which the console shows, has no value of the statement."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pytest import fixture, mark
from sequential_inbox import Message
from sqlalchemy import text

from stacks import NAMES, SQLALCHEMY, settled, started
from support import BOOK, execute, value

FAILING = Path(__file__).parents[3] / "tests/conformance/failing.sql"


@fixture(scope="module")
def cases() -> Iterator[dict[str, tuple[str | None, str | None]]]:
    execute(FAILING.read_text() + "ALTER TABLE ledger ADD CHECK (is_acceptable(message_id))")
    yield {case: (statement, given) for case, statement, given in execute("SELECT id, statement, value FROM failing")}
    execute("DROP FUNCTION is_acceptable CASCADE")


@mark.parametrize("name", NAMES)
def test_a_headline_has_no_value(name: str, cases: dict[str, tuple[str | None, str | None]]) -> None:
    async def handle(db: Any, message: Message) -> None:
        statement, given = cases[str(message.id)]
        if statement:
            await stack.execute(db, statement)
        elif name in SQLALCHEMY:
            await settled(db.execute(text(BOOK % ":given"), {"given": given}))
        else:
            await settled((db.cursor() if name == "django" else db).execute(BOOK, [given]))

    with started(name) as stack:
        consumer = stack.consumer("plain", handle)
        for case in cases:
            stack.run(consumer.process(Message(case)))
    assert value("SELECT wrong_headlines('inbox')") == ""
