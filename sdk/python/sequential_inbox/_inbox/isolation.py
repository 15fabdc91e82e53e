"""The isolation levels of a transaction."""

from typing import Literal, get_args

Isolation = Literal["read committed", "repeatable read", "serializable"]

ISOLATIONS: tuple[Isolation, ...] = get_args(Isolation)  # the weakest first


def is_stricter(level: Isolation, other: str | None) -> bool:
    return other not in ISOLATIONS[ISOLATIONS.index(level) :]
