"""Notes in the inbox how far each partition is finished. Neither the reader nor a handler waits for that.

The notes outlive the ids, so that a later loop can refuse a record which would run twice. starts.py does that.
"""

import logging
from collections.abc import Callable

from .._inbox.calls import Inbox
from .._inbox.errors import kind_and_stack
from .._styles.style import Style
from .offsets import Key, Offsets

NOTE_SECONDS = 5
LAST_NOTE_SECONDS = 2  # the longest that it may delay the end of the loop

log = logging.getLogger("sequential_inbox")


class Notes:
    def __init__(self, inbox: Inbox, style: Style, offsets: Offsets, has_started: Callable[[Key], bool]) -> None:
        self.inbox, self.style, self.offsets, self.has_started = inbox, style, offsets, has_started
        self.noted: dict[Key, int] = {}
        self.ended = style.event()  # set it after the last handler

    async def run(self) -> None:
        """Takes a note at intervals, and a last one after `ended` is set."""
        is_last = False
        while not is_last:
            await self.style.wait(self.ended, NOTE_SECONDS)
            is_last = self.ended.is_set()
            if news := {key: it for key, it in self.offsets.reached().items() - self.noted.items() if self.has_started(key)}:
                await self.note(news)

    async def note(self, offsets: dict[Key, int]) -> None:
        try:
            await self.inbox.note_offsets([f"{topic}-{partition}@{it}" for (topic, partition), it in offsets.items()])
            self.noted |= offsets
        except Exception as error:  # the next note makes up for it
            log.debug("%s: cannot note the offsets after %s\n%s", self.inbox.settings.name, *kind_and_stack(error))
        finally:  # Django would keep one more connection open
            self.style.close_connections()
