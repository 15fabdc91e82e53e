"""Reads librdkafka's log, which is the only place where it tells that a topic was deleted and created again.

The topic's id changes then, but librdkafka goes on at the old offsets. Only a request to the broker could get us the id
in another way, and to be in time, each poll would need one.
"""

import logging
import re
import sys
import time
from collections.abc import Callable, Mapping
from typing import Any

NEW_ID = re.compile(r"Topic (\S+) changed id from (\S+) to (\S+)")
NO_ID = "A" * 22  # zero in Base64, which a topic has until librdkafka knows its id
# The levels that confluent-kafka passes for those of syslog, which the setting log_level uses.
LEVELS = *[logging.CRITICAL] * 3, logging.ERROR, logging.WARNING, logging.INFO, logging.INFO, logging.DEBUG
DEFAULT_LOG_LEVEL = 6


class LibraryLog:
    """Takes the place of the application's logger, and passes on the lines that it would have got."""

    def __init__(self, settings: Mapping[str, Any], on_recreated: Callable[[str], None]) -> None:
        self.own, self.on_recreated = settings, on_recreated

    def settings(self) -> dict[str, Any]:
        return {"logger": self, "debug": f"{own},metadata" if (own := self.own.get("debug")) else "metadata"}

    def log(self, level: int, template: str, facility: str, client: str, text: str) -> None:
        """confluent-kafka calls it during a poll, before that returns any record which was fetched after the line."""
        if (found := NEW_ID.search(text)) and NO_ID not in (found[2], found[3]):
            self.on_recreated(found[1])
        # With `debug`, librdkafka ignores log_level.
        if not self.own.get("debug") and level < LEVELS[int(self.own.get("log_level", DEFAULT_LOG_LEVEL))]:
            return
        if logger := self.own.get("logger"):
            logger.log(level, template, facility, client, text)
        else:  # as librdkafka would have written it
            print(f"%{LEVELS.index(level)}|{time.time():.3f}|{facility}|{client}| {text}", file=sys.stderr)
