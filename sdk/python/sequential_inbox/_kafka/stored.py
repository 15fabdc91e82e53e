"""Runs the messages that are due at the end of a job.

The workers end at the stop. A job would then return without having run the records that it has stored at a third start (K3).
"""

from collections.abc import Awaitable, Callable

from .._inbox.message import Message
from .._processing.processor import Processor
from .._workers.leases import Leases


class Stored:
    def __init__(
        self, processor: Processor, process: Callable[[Message], Awaitable[object]], is_aborted: Callable[[], bool]
    ) -> None:
        self.processor, self.process, self.is_aborted = processor, process, is_aborted
        self.leased: list[Message] = []  # what the last poll has returned, until that has an outcome
        self.is_finished = False

    async def finish(self, most: float) -> None:
        """Runs up to `most` messages, one at a time, because any of them may crash the process (W20).

        Messages that keep postponing themselves would always be due, so it also ends when one comes again, and none has
        been processed in between.
        """
        tried: set[int | None] = set()
        while most > 0 and not self.is_aborted():
            self.leased = self.leased or await self.processor.poll(1)
            if not self.leased:
                self.is_finished = True
                return
            outcome, message = await self.process(self.leased[0]), self.leased.pop()
            most -= 1
            if outcome == "processed":
                tried.clear()
            elif message.message_id in tried:
                self.is_finished = True
                return
            else:
                tried.add(message.message_id)

    async def give_back(self) -> None:
        """If the lease of a cancelled message expired instead, the inbox would count that as a crash."""
        await Leases(self.processor).give_back([self.processor.prepare(it) for it in self.leased])
