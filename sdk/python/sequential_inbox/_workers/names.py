"""Refuses a second handler for a consumer name in this process, because each would poll the messages of the other."""

import inspect
import logging
import os
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

log = logging.getLogger("sequential_inbox")


class Name(NamedTuple):
    database: str
    schema: str
    consumer: str


class NameInUse(RuntimeError):
    pass


class Names:
    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.lock = threading.Lock()
        self.holders: dict[Callable[[], bool], tuple[Name, Callable[..., object]]] = {}

    def hold(self, is_stopping: Callable[[], bool], name: Name, handle: Callable[..., object]) -> None:
        """Registers a call of work(), which its `is_stopping` identifies, or raises NameInUse.

        A call that is stopping polls no more, so another handler can take its name over.
        """
        with self.lock:
            others = [other for stops, (held, other) in self.holders.items() if held == name and not stops()]
            if any(code(it) != code(handle) for it in others):
                raise NameInUse(
                    f"another handler already works as {name.consumer!r}, and each would get messages of the other: "
                    "give each its own consumer name, or use one handler that dispatches by type"
                )
            self.holders[is_stopping] = name, handle
        if any(it != handle for it in others):
            log.warning("%s: two instances of a handler work under this name, and each can get any message", name.consumer)

    def release(self, is_stopping: Callable[[], bool]) -> None:
        with self.lock:
            self.holders.pop(is_stopping, None)


def code(handle: Any) -> object:
    """Returns a value that is equal for handlers with the same code.

    A program may well make a closure or an object for each thread, and those count as one handler.
    """
    if isinstance(handle, partial):
        return code(handle.func)
    return type(getattr(handle, "__self__", handle)), getattr(inspect.unwrap(handle), "__code__", None)


names = Names()
if hasattr(os, "register_at_fork"):  # a child has none of the workers
    os.register_at_fork(after_in_child=names.reset)
