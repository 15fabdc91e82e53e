"""A cancel scope of anyio, as in Starlette and FastAPI, also cancels each later await, and thus the libraries' clean-up."""

import asyncio
from collections.abc import Callable, Coroutine, Generator
from itertools import count
from typing import Any

import anyio
from pytest import mark
from sequential_inbox import Message

from stacks import NAMES, started
from support import ledger, sessions

ASYNC = [it for it in NAMES if "async" in it]


class Counted:
    """Calls `cancel` when the coroutine has waited so many times."""

    def __init__(self, coroutine: Coroutine[Any, Any, object], waits: int, cancel: Callable[[], None]) -> None:
        self.coroutine, self.waits, self.cancel = coroutine, waits, cancel

    def __await__(self) -> Generator[Any]:
        step: Callable[[], object] = lambda: self.coroutine.send(None)
        for number in count():
            try:
                future = step()
            except StopIteration:
                return
            if number == self.waits:
                asyncio.get_running_loop().call_soon(self.cancel)
            try:
                yield future
                step = lambda: self.coroutine.send(None)
            except BaseException as error:
                step = lambda it=error: self.coroutine.throw(it)  # type: ignore[misc]


@mark.parametrize("name", ASYNC)
def test_a_scope_leaves_no_locks_at_any_wait(name: str) -> None:
    async def handle(db: Any, message: Message) -> None:
        await stack.book(db, message)
        await stack.execute(db, "SELECT pg_sleep(0.02)")  # so that one cancellation comes before its answer

    async def sweep() -> int:
        for waits in count():
            await consumer.process(Message(f"before {waits}"))  # so that a new connection has prepared its statements
            with anyio.CancelScope() as scope:
                await Counted(consumer.process(Message(str(waits))), waits, scope.cancel)
            await stack.until(lambda: not sessions("state ^@ 'idle in transaction'"))
            async with stack.transaction() as db:
                await stack.book(db, Message(f"own {waits}"))
            assert await consumer.process(Message(str(waits))) in ("processed", "not_taken")
            assert ledger().count(str(waits)) == ledger().count(f"own {waits}") == 1
            if not scope.cancel_called:
                break
        return waits

    with started(name) as stack:
        consumer = stack.consumer("plain", handle)
        assert stack.run(sweep()) >= 1
