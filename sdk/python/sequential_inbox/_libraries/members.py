"""Checks that a library has the members that we use."""

import inspect
from collections.abc import Mapping
from importlib import import_module
from pkgutil import resolve_name
from types import WrapperDescriptorType


def require(library: str, tested: str, members: Mapping[str, list[str]]) -> None:
    """`members` has names by their owner, as in `module:Class`. A function owns the names that its code uses."""
    package = library.lower()
    for owner, names in members.items():
        found = names_in(package, owner)
        if found is not None and (missing := [it for it in names if it not in found]):
            raise RuntimeError(
                f"{library} {import_module(package).__version__} lacks {owner.partition(':')[2]}.{missing[0]}, "
                f"which the consumer needs: use {library} {tested}, or a newer sequential-inbox"
            )


def names_in(package: str, path: str) -> set[str] | None:
    """The attributes of an instance are among the names that its constructors use.

    Returns None if a tracer or a mock hides the library's code, because the names in its own code prove nothing.
    """
    try:
        owner = resolve_name(f"{package}.{path}")
    except ImportError, AttributeError:
        return set()
    names = set(dir(owner))
    for wrapped in [it.__init__ for it in owner.__mro__] if hasattr(owner, "__mro__") else [owner]:
        if isinstance(function := inspect.unwrap(wrapped), WrapperDescriptorType):  # a constructor in C
            continue
        if not getattr(function, "__globals__", {}).get("__name__", "").startswith(f"{package}."):
            return None
        names.update(function.__code__.co_names, function.__code__.co_varnames)
    return names
