"""Consumers for sequential_inbox, a transactional inbox for PostgreSQL.

The rest of this text is for maintainers. Comments cite rules such as W1, which tests/conformance/clients.md in the
repository defines for the clients in all languages.

Each part imports only those above it:

| part | job |
|---|---|
| _libraries/ | the private members of the drivers and ORMs that we use |
| _styles/ | threads and asyncio, behind one interface |
| _inbox/ | the thin client: SQL calls, their transactions, and the drivers |
| _processing/ | one transaction of the handler: for a message, a batch or a list |
| _workers/ | stored messages |
| _scheduler/ | which messages run side by side; it knows no broker |
| _consumer.py | the public calls. _psycopg.py, django.py and sqlalchemy.py add a Database each. |
| _kafka/ | the loop behind kafka.py |

The logic is written once, as coroutines, which a Style runs with threads or with asyncio. A consumer has only its options,
which are a Policy, and its public methods. Behind those is one object for each duty, and Parts in _consumer.py connects
them: Transactions begins and commits on a Database, Inbox calls the SQL functions, HandlerRunner runs the handler,
Processor takes one message from its start to its outcome, and Scheduler runs a call.

| term | meaning |
|---|---|
| reader | the loop that passes a broker's messages to the consumer |
| worker | a thread or task of work(), which runs the messages that the inbox has stored |
| take | the call of inbox_take(), which decides whether a message may run now |
| errand | a handler's call that one of our threads runs while its task is suspended, so that another can take over |
| batch | several messages in one transaction, with one call of the handler for each |
| list | several messages in one transaction, with one call of a bulk handler for all |
| outage | a failure that says nothing about the message, and therefore uses none of its attempts |
| suspect | a stored message that was leased during a crash, and may have caused it |
"""

from ._inbox.message import Message, Outcome, Permanent, Postpone
from ._processing.policy import bulk
from ._workers.signals import stop_on_signal

# Only these need psycopg 3. Django and SQLAlchemy can have another driver.
lazy from ._inbox.install import install
lazy from ._psycopg import AsyncConsumer, Consumer

__all__ = ["AsyncConsumer", "Consumer", "Message", "Outcome", "Permanent", "Postpone", "bulk", "install", "stop_on_signal"]


def __dir__() -> list[str]:
    """help() reads every name that is listed here, and must work without psycopg 3."""
    return [name for name in globals() if name not in ("AsyncConsumer", "Consumer", "install")]
