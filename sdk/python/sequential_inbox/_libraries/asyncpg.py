"""What we need from asyncpg, and its documentation does not offer."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import cache
from importlib import import_module
from typing import Any

from .members import require

MEMBERS = {
    "connection:Connection": ["_addr", "_config", "_params", "_protocol", "_top_xact", "_transport"],
    "connect_utils:_cancel": ["addr", "backend_pid", "backend_secret", "loop", "params"],
    "connect_utils:_ClientConfiguration": ["_replace", "command_timeout"],
    "protocol:Protocol": ["backend_pid", "backend_secret"],
}


@cache
def check() -> None:
    require("asyncpg", "0.32", MEMBERS)


def outermost_transaction(db: Any) -> object:
    """Returns the Transaction whose commit() sends COMMIT, or None. All others are savepoints."""
    return db._top_xact


def socket_of(db: Any) -> int:
    return int(db._transport.get_extra_info("socket").fileno())


def cancel_request(db: Any) -> Callable[[], Awaitable[None]]:
    """Returns a function that cancels the running statement, in any event loop, and also after the connection is closed."""
    protocol = db._protocol  # the connection forgets it when it is closed

    async def send() -> None:
        keys = {"backend_pid": protocol.backend_pid, "backend_secret": protocol.backend_secret}
        cancel = import_module("asyncpg.connect_utils")._cancel
        await cancel(loop=asyncio.get_running_loop(), addr=db._addr, params=db._params, **keys)

    return send


@contextmanager
def without_command_timeout(db: Any) -> Iterator[None]:
    own, db._config = db._config, db._config._replace(command_timeout=None)
    try:
        yield
    finally:
        db._config = own
