"""A COPY that the server refuses, or that is interrupted, must not put the connection out of step."""

import asyncio
import io
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Any

import anyio
from pytest import mark
from sequential_inbox import Message

from stacks import NAMES, SQLALCHEMY, Stack, settled, started
from support import at_commit, ledger, sessions, stored


async def raw(db: Any, name: str) -> Any:
    if name in SQLALCHEMY:
        db = await settled(db.connection())
        return getattr(db, "sync_connection", db).connection.driver_connection
    return db.connection if name == "django" else db


async def copy(stack: Stack, db: Any, table: str, before_row: Any = None) -> None:
    async def rows() -> AsyncIterator[bytes]:
        if before_row:
            await before_row()
        yield b"copied\n"

    sql = f"COPY {table} (message_id) FROM STDIN"
    if hasattr(db, "copy_to_table"):
        await db.copy_to_table(table, columns=["message_id"], source=rows())
    elif stack.runner:
        async with db.cursor().copy(sql) as sink:
            async for row in rows():
                await sink.write(row)
    elif hasattr(cursor := db.cursor(), "copy_expert"):
        cursor.copy_expert(sql, io.StringIO("copied\n"))
    else:
        with cursor.copy(sql) as sink:
            sink.write(b"copied\n")


@mark.parametrize("name", NAMES)
def test_a_refused_copy_is_a_failure(name: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        await stack.book(db, message)
        await stack.execute(db, "SAVEPOINT optional")
        with suppress(*[Exception] * (message.id != "raises")):
            await copy(stack, await raw(db, name), "missing")
        if message.id != "swallows":
            await stack.execute(db, "ROLLBACK TO optional")

    with started(name) as stack:
        process = stack.consumer("plain", handle).process
        with at_commit("1 / 0"):
            assert [stack.run(process(Message(it))) for it in ("commits", "raises", "swallows")] == ["retry"] * 3
        assert stack.run(process(Message("next"))) == "processed"
    assert (ledger(), stored()) == (["next"], ["commits", "raises", "swallows"])


@mark.parametrize("name", [it for it in NAMES if "async" in it])
@mark.parametrize("way", ["task", "scope"])
def test_a_call_that_is_cancelled_in_a_copy_spoils_no_later_write(name: str, way: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        async def cancel() -> None:
            await stack.until(lambda: sessions("state = 'active' AND query ^@ 'COPY'"))
            cancels[way]()
            await asyncio.Event().wait()

        await copy(stack, await raw(db, name), "ledger", cancel)

    async def interrupted() -> None:
        task: Any = asyncio.current_task()
        with suppress(asyncio.CancelledError), anyio.CancelScope() as scope:
            cancels.update(task=task.cancel, scope=scope.cancel)
            await stack.consumer("plain", handle).process(Message("m"))

    async def write() -> None:
        async with stack.transaction() as db:
            await stack.book(db, Message("own"))

    cancels: dict[str, Callable[[], object]] = {}
    with started(name) as stack:
        stack.run(interrupted())
        stack.run(write())
        assert stack.run(stack.consumer("plain", stack.book).process(Message("m"))) == "processed"
    assert (ledger(), stored()) == (["own", "m"], [])
