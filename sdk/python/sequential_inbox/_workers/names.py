"""Refuses a second handler for a consumer name in this process, because each would poll the messages of the other."""

import inspect
import logging
import os
import threading
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

from .captured import Path, difference

log = logging.getLogger("sequential_inbox")


class Name(NamedTuple):
    database: str
    schema: str
    consumer: str


class Holder(NamedTuple):
    name: Name
    handle: Callable[..., object]
    constants: Mapping[Path, object]


class NameInUse(RuntimeError):
    pass


class Names:
    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.lock = threading.Lock()
        self.holders: dict[Callable[[], bool], Holder] = {}

    def hold(self, is_stopping: Callable[[], bool], new: Holder) -> None:
        """Registers a call of work(), which its `is_stopping` identifies, or raises NameInUse.

        A call that is stopping polls no more, so another handler can take its name over.
        """
        with self.lock:
            polling = [it for stops, it in self.holders.items() if not stops()]
            others = [it for it in polling if it.name == new.name and it.handle != new.handle]
            for it in others:
                check_same(it, new)
            self.holders[is_stopping] = new
        if others:
            log.warning("%s: two instances of a handler work under this name, and each can get any message", new.name.consumer)

    def release(self, is_stopping: Callable[[], bool]) -> None:
        with self.lock:
            self.holders.pop(is_stopping, None)


def check_same(old: Holder, new: Holder) -> None:
    problem = f"another handler already works as {new.name.consumer!r}, and each would get messages of the other"
    if code(old.handle) != code(new.handle):
        raise NameInUse(f"{problem}: give each its own consumer name, or use one handler that dispatches by type")
    if variable := difference(old.constants, new.constants):
        raise NameInUse(
            f"{problem}, although they differ in `{variable}`: give each its own consumer name, "
            "or use one handler that reads that value from the message"
        )


def code(handle: Any) -> object:
    """Returns a value that is equal for handlers with the same code."""
    if isinstance(handle, partial):
        return code(handle.func)
    return type(getattr(handle, "__self__", handle)), getattr(inspect.unwrap(handle), "__code__", None)


names = Names()
if hasattr(os, "register_at_fork"):  # a child has none of the workers
    os.register_at_fork(after_in_child=names.reset)
