"""Finds the values that make two handlers with the same code do different things, such as their tenants.

A program may also make a closure or an object for each thread, with a client, a counter and a number of its own. We cannot
see which of the two it means, so only these values count:

- a text, a UUID or the member of an enum, also in a tuple or a frozen dataclass
- the code of a captured function
- any value of a variable that is called `tenant` or `…_id`
- the `tenant` or `tenant_id` of any other object or dict, such as a configuration

A value does not count if its variable is named after a thread or a worker, or if it has changed since the consumer was made.
Nor does a name such as "worker-1", unless its variable is called `tenant` or `tenant_id`.
"""

import inspect
import re
import threading
from annotationlib import Format
from collections.abc import Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import partial
from types import CodeType, FunctionType, MethodType
from typing import Any
from uuid import UUID

type Path = tuple[str, ...]  # the names of the variables that lead from a handler to a value

TENANT = re.compile("_*tenant(_id)?", re.IGNORECASE)
IDENTIFIER = re.compile(".+_id", re.IGNORECASE)
OF_A_THREAD = re.compile("thread|worker", re.IGNORECASE)
NAME_OF_A_THREAD = re.compile(r"(thread|worker)\D{0,20}\d", re.IGNORECASE)
# These limit the search in a handler that has captured a lot of data.
DEEPEST = 10
MOST_ITEMS = 100


class Captured:
    """Create it together with the consumer, before the handler has run."""

    def __init__(self, handle: object) -> None:
        self.handle, self.initial = handle, dict(walk(handle, (), {}))

    def constants(self, handle: object) -> dict[Path, object]:
        """The application may have given the consumer another handler since."""
        initial = self.initial if handle is self.handle else {}
        return {path: it for path, it in walk(handle, (), {}) if counts(path, it) and initial.get(path, it) is it}


def difference(one: Mapping[Path, object], other: Mapping[Path, object]) -> str | None:
    """Names a variable that has different values. It leaves the values out, because they may be secrets."""
    return next((".".join(path) for path, it in one.items() if other.get(path, it) is not it and other[path] != it), None)


def counts(path: Path, value: object) -> bool:
    if not path or value is None or OF_A_THREAD.search(path[-1]):
        return False
    if TENANT.fullmatch(path[-1]):
        return True
    if type(value) is str and NAME_OF_A_THREAD.search(value):
        return False
    return issubclass(type(value), str | bytes | UUID | Enum | CodeType) or bool(IDENTIFIER.fullmatch(path[-1]))


def walk(value: object, path: Path, seen: dict[int, object]) -> Iterator[tuple[Path, object]]:
    """Looks into each value only once, because functions can capture each other."""
    yield path, value.__code__ if type(value) is FunctionType else value
    if id(value) not in seen and len(path) < DEEPEST and (found := variables(value, path[-1:] in ((), ("self",)))):
        seen[id(value)] = value
        for name, it in found.items():
            yield from walk(it, (*path, name), seen)


def variables(value: Any, is_owner: bool) -> Mapping[str, object]:
    """It goes by type(), because isinstance() would evaluate a lazy object, such as one of Django."""
    kind = type(value)
    if kind is FunctionType:
        return defaults(value) | closure(value)
    if kind is MethodType:
        return {"method": value.__func__, "self": value.__self__}
    if issubclass(kind, partial):
        return {"function": value.func} | arguments(value)
    if issubclass(kind, tuple):
        return dict(zip(getattr(kind, "_fields", None) or map(str, range(MOST_ITEMS)), value, strict=False))
    is_frozen = getattr(getattr(kind, "__dataclass_params__", None), "frozen", False)
    return attributes(value) if is_owner or is_frozen else tenant_of(value)


def tenant_of(value: Any) -> dict[str, object]:
    """Runs no code of the value. A missing entry is None, so that it counts as changed if the handler sets it later."""
    get: Any = dict.get if issubclass(type(value), dict) else inspect.getattr_static
    return {name: get(value, name, None) for name in ("tenant", "tenant_id")}


def closure(function: FunctionType) -> dict[str, object]:
    found = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # the variable has no value yet
            found[name] = cell.cell_contents
    return found


def defaults(function: FunctionType) -> dict[str, object]:
    names = function.__code__.co_varnames[: function.__code__.co_argcount]
    return dict(zip(reversed(names), reversed(function.__defaults__ or ()), strict=False)) | (function.__kwdefaults__ or {})


def arguments(call: partial[object]) -> dict[str, object]:
    with suppress(TypeError, ValueError):  # not each callable has a signature
        return inspect.signature(call.func, annotation_format=Format.STRING).bind_partial(*call.args).arguments | call.keywords
    return {"args": call.args} | call.keywords


def attributes(owner: object) -> dict[str, object]:
    """Leaves out what a subclass of Thread has inherited, such as its name."""
    state: Any = object.__getstate__(owner)  # a pair if the class has __slots__
    parts = state if isinstance(state, tuple) else [state]
    inherited = vars(threading.main_thread()) if issubclass(type(owner), threading.Thread) else {}
    return {name: it for part in parts if part for name, it in part.copy().items() if name not in inherited}
