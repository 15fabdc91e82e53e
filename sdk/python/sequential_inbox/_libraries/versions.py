"""Compares versions of the libraries that are no dependencies of this package, so that pip enforces no bound on them."""

import re


def is_before(version: str, major: int, minor: int) -> bool:
    return [int(it) for it in re.findall(r"\d+", version)[:2]] < [major, minor]
