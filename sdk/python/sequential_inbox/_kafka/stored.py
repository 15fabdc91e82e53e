"""Runs the messages that are due at the end of a job.

The workers end at the stop. A job would then return without having run the records that it has stored at a third start (K3).
"""

from collections.abc import Callable
from typing import Any

from .._consumer import Async, Blocking, overrides, parts_of
from .._inbox.message import Message
from .._workers.leases import Leases


class Stored:
    def __init__(self, consumer: Blocking[Any] | Async[Any], is_halting: Callable[[], bool]) -> None:
        self.consumer, self.is_halting = consumer, is_halting
        self.processor, self.scheduler = parts_of(consumer).processor, parts_of(consumer).scheduler
        self.leased: list[Message] = []  # what the last poll has returned, until that has an outcome
        self.is_finished = False

    async def finish(self) -> None:
        """Runs one message at a time, because any of them may crash the process (W20).

        Messages that keep postponing themselves would always be due, so it also ends when one comes again, and none has
        been processed in between.
        """
        tried: set[int | None] = set()
        while not self.is_halting():
            self.leased = self.leased or await self.processor.poll(1)
            if not self.leased:
                self.is_finished = True
                return
            outcome, message = await self.process(self.leased[0]), self.leased.pop()
            if outcome == "processed":
                tried.clear()
            elif message.message_id in tried:
                self.is_finished = True
                return
            else:
                tried.add(message.message_id)

    async def process(self, message: Message) -> object:
        if overrides(self.consumer, "process"):
            return await self.processor.style.call(self.consumer.process, message)
        return await self.scheduler.process(message)

    async def give_back(self) -> None:
        """If the lease of a cancelled message expired instead, the inbox would count that as a crash."""
        await Leases(self.processor).give_back([self.processor.prepare(it) for it in self.leased])
