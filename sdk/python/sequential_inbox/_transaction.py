"""What the rules need from a driver or an ORM."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

from ._deadline import Deadline
from ._drivers import Driver
from ._message import Message

REVOKED = "the handler has ended, so its connection can no longer be used"
ENDED = "the inbox's transaction or its session has ended: a handler must not commit or roll back, but it can use savepoints"


class Transaction(Protocol):
    deadline: Deadline

    @property
    def driver(self) -> Driver: ...

    async def query(self, sql: str, values: Mapping[str, object]) -> Sequence[Sequence[Any]]:
        """Runs a statement with placeholders of the form %(name)s, and returns its rows."""

    def lend(self, message: Message, in_batch: bool) -> AbstractAsyncContextManager[tuple[object, ...]]:
        """Returns the handler's arguments before the message. With a timeout, the block runs in another thread or task.

        The end of the block writes what an ORM has held back (W2), and revokes the arguments (W4). Within it, no
        statement runs after the end of the transaction. If a callback fails after the commit, that is only logged.
        """

    def is_intact(self) -> bool:
        """Returns false if the driver knows, without asking the server, that a handler has ended or aborted it."""

    async def abort(self) -> None:
        """Cancels the running statement and closes the connection, even while the handler is using it."""
