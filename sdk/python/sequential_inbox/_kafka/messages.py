"""Gives the records of a poll their identity, and says which of them the consumer wants."""

import logging
from contextvars import copy_context

from .._inbox.errors import kind_and_stack
from .._inbox.message import Message
from .._processing.cancellation import Cancelled, WorkerState
from .._processing.variables import attach, changes, in_context
from .client import Record
from .identify import Identify, Ignore, identified, place, unidentified
from .repeats import seconds_before_repeat
from .watch import Watch

log = logging.getLogger("sequential_inbox")


class Messages:
    def __init__(self, consumer: str, identify: Identify | None, can_await: bool, watch: Watch, reader: WorkerState) -> None:
        self.consumer, self.identify, self.can_await, self.watch, self.reader = consumer, identify, can_await, watch, reader
        self.logged_kinds: set[str] = set()

    async def identify_first(self, records: list[Record]) -> tuple[list[Message | None], float]:
        """Returns the messages before the first record for which `identify` fails, and the seconds until its next try.

        An ignored record has None as its message.
        """
        messages: list[Message | None] = []
        for record in records:
            if self.reader.is_cancelled:
                raise Cancelled
            try:
                messages.append(await self.identify_one(record))
            except Exception as error:
                text = "%s: identify for the record %s will be repeated after %s\n%s"
                log.warning(text, self.consumer, place(record.message), *kind_and_stack(error))
                return messages, seconds_before_repeat(error)
        return messages, 0

    async def identify_one(self, record: Record) -> Message | None:
        """`identify` runs in a copy of the loop's context variables, so that what it sets reaches no other record."""
        name, message = self.consumer, record.message
        if self.identify:
            context = copy_context()
            call = identified(name, message, self.identify, self.can_await, self.logged_kinds)
            try:
                message = await self.watch.during(place(message), in_context(context, call))
            except Ignore:
                if not record.header_error:
                    return None
                # `identify` has not seen the record's headers, one of which may say that it is wanted.
            else:
                attach(message, changes(copy_context(), context))
        if record.header_error:
            log.warning("%s: the record %s has lost its headers: the name of one is not UTF-8", name, place(message))
        if message.id or "identity_error" in (message.headers or {}):
            return message
        if record.header_error:
            return unidentified(message, record.header_error)
        log.warning("%s: the record %s has no id: check its header `id`, or identify", name, place(message))
        return message
