"""Consumers for sequential_inbox, a transactional inbox for PostgreSQL.

Comments cite rules such as W1, which tests/conformance/clients.md in the repository defines for all clients.

The rules are written as coroutines, and _styles.py runs them with threads or with asyncio. A consumer derives from one class
for each duty: Policy, Transactions, Inbox, HandlerRunner and Processor. _batches.py, _bulk.py, _concurrency.py and _workers.py
call the consumer. _psycopg.py, django.py and sqlalchemy.py only supply the transaction. kafka.py is the broker's loop.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from ._message import Message, Outcome, Permanent, Postpone
from ._policy import bulk
from ._signals import stop_on_signal

__all__ = ["AsyncConsumer", "Consumer", "Message", "Outcome", "Permanent", "Postpone", "bulk", "install", "stop_on_signal"]

if TYPE_CHECKING:
    from ._install import install
    from ._psycopg import AsyncConsumer, Consumer
else:

    def __getattr__(name: str) -> object:
        """Only these need psycopg 3. Django and SQLAlchemy can have another driver."""
        if name not in ("AsyncConsumer", "Consumer", "install"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module("._install" if name == "install" else "._psycopg", __name__), name)
