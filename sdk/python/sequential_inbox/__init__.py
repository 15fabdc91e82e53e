"""Consumers for sequential_inbox, a transactional inbox for PostgreSQL.

_rules.py, _batches.py and _work.py have the worker's rules, which docs/clients.md numbers. They are coroutines, and
_styles.py runs them with threads or with asyncio. _psycopg.py, django.py and sqlalchemy.py only supply the transaction.
"""

from ._message import Message, Outcome, Permanent, Postpone
from ._psycopg import AsyncConsumer, Consumer, install
from ._signals import stop_on_signal

__all__ = ["AsyncConsumer", "Consumer", "Message", "Outcome", "Permanent", "Postpone", "install", "stop_on_signal"]
