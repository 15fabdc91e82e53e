"""What a handler gets, and what it can raise."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Literal

LONGEST = timedelta(days=360_000)  # the inbox's limit of 1,000 years, as PostgreSQL compares intervals

Outcome = Literal["processed", "not_taken", "retry", "postponed", "dead_letter"]


@dataclass(frozen=True)
class Message:
    """Pass bytes as `payload` or a string as `payload_text`, and read the same one in the handler.

    An integer or a UUID as `id` or `context` becomes text.
    """

    id: str | None
    context: str | None = None
    payload: bytes | None = None
    payload_text: str | None = None
    type: str | None = None
    position: int | None = None
    message_key: bytes | None = None
    headers: dict[str, str] | None = None
    # A poll sets these.
    attempts: int = 0
    alone: bool = False
    message_id: int | None = None


class Permanent(Exception):
    """Raise it in a handler to dead-letter the message at once."""


class Postpone(Exception):
    """Raise it in a handler to get the message again after `delay`. That uses no attempt, and its context waits.

    A number means seconds. The message waits at least 100 ms.
    """

    def __init__(self, delay: timedelta | float) -> None:
        super().__init__(delay)
        if isinstance(delay, bool) or not isinstance(delay, timedelta | int | float):
            raise TypeError(f"the delay must be a timedelta or a number of seconds, not {type(delay).__name__}")
        seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
        self.delay = timedelta(seconds=min(max(seconds, 0), LONGEST.total_seconds()))
