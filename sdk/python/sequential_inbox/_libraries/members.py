"""Checks that a library has the members that we use."""

import inspect
from collections.abc import Mapping
from importlib import import_module
from pkgutil import resolve_name


def require(library: str, tested: str, members: Mapping[str, list[str]]) -> None:
    """`members` has names by their owner, as in `module:Class`. A function owns the names that its code uses."""
    package = library.lower()
    for owner, names in members.items():
        found = names_in(f"{package}.{owner}")
        if missing := [it for it in names if it not in found]:
            raise RuntimeError(
                f"{library} {import_module(package).__version__} lacks {owner.partition(':')[2]}.{missing[0]}, "
                f"which the consumer needs: use {library} {tested}, or a newer sequential-inbox"
            )


def names_in(path: str) -> set[str]:
    """The attributes of an instance are among the names that its constructors use."""
    try:
        owner = resolve_name(path)
    except ImportError, AttributeError:
        return set()
    names = set(dir(owner))
    for function in [it.__init__ for it in owner.__mro__] if hasattr(owner, "__mro__") else [owner]:
        if code := getattr(inspect.unwrap(function), "__code__", None):
            names.update(code.co_names, code.co_varnames)
    return names
