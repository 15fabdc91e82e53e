"""The options of a consumer that its SQL calls need."""

from datetime import timedelta
from typing import Protocol


class Settings(Protocol):
    """Read each one when it is needed, because the application can change it."""

    name: str
    schema: str
    max_attempts: int
    backoff: timedelta
    lease: timedelta
