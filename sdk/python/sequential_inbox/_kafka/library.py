"""All that the loop uses of confluent-kafka and librdkafka, although they do not document it.

| what | why | check |
|---|---|---|
| the format of consumer_group_metadata() | No call returns the member's generation. | check_library() raises at the start. |
| a line of the debug log | It alone tells that a topic was created again. | check_ids() warns at the first record. |

If a topic is created again, its id changes, but librdkafka goes on at the old offsets. Only a request to the broker could get
us the id in another way, and to be in time, each poll would need one.
"""

import logging
import re
import struct
import sys
import time
from collections.abc import Callable, Mapping
from typing import Any

from confluent_kafka import TopicPartition, libversion

METADATA_PREFIX = b"CGMDv2:"  # the generation follows
NEW_ID = re.compile(r"Topic (\S+) changed id from (\S+) to (\S+)")
NO_ID = "A" * 22  # zero in Base64, which a topic has until librdkafka knows its id
# The levels that confluent-kafka passes for those of syslog, which the setting log_level uses.
LEVELS = *[logging.CRITICAL] * 3, logging.ERROR, logging.WARNING, logging.INFO, logging.INFO, logging.DEBUG
DEFAULT_LOG_LEVEL = 6
NO_LINE = "%s: librdkafka has not logged the id of a topic, so the loop may not notice if a topic is created again"

log = logging.getLogger("sequential_inbox")


def check_library(kafka: Any) -> None:
    if not kafka.consumer_group_metadata().startswith(METADATA_PREFIX):
        raise RuntimeError(
            f"librdkafka {libversion()[0]} has changed the format of its group metadata, which the loop needs: "
            "use confluent-kafka 2.17, or a newer sequential-inbox"
        )


def generation(kafka: Any) -> int:
    """Returns the member's generation or epoch, which is positive once it has joined its group."""
    return int(struct.unpack_from("=i", kafka.consumer_group_metadata(), len(METADATA_PREFIX))[0])


def follow_ids(kafka: Any, topics: list[str]) -> None:
    """Makes librdkafka log a topic's new id, even while this member has none of its partitions.

    It does that only for a topic of which it has a local handle, and position() creates one.
    """
    kafka.position([TopicPartition(it, 0) for it in map(str, topics) if not it.startswith("^")])


class LibraryLog:
    """Takes the place of the application's logger, and passes on the lines that it would have got."""

    def __init__(self, consumer: str, settings: Mapping[str, Any], on_recreated: Callable[[str], None]) -> None:
        self.consumer, self.own, self.on_recreated = consumer, settings, on_recreated
        self.awaits_id = True

    def settings(self) -> dict[str, Any]:
        return {"logger": self, "debug": f"{own},metadata" if (own := self.own.get("debug")) else "metadata"}

    def check_ids(self) -> None:
        """Call it when a record has arrived. Before it fetches one, librdkafka has learned and logged its topic's id."""
        if self.awaits_id:
            self.awaits_id = False
            log.warning(NO_LINE, self.consumer)

    def log(self, level: int, template: str, facility: str, client: str, text: str) -> None:
        """confluent-kafka calls it during a poll, before that returns any record which was fetched after the line."""
        if found := NEW_ID.search(text):
            self.awaits_id = False
            if NO_ID not in (found[2], found[3]):
                self.on_recreated(found[1])
        # With `debug`, librdkafka ignores log_level.
        if not self.own.get("debug") and level < LEVELS[int(self.own.get("log_level", DEFAULT_LOG_LEVEL))]:
            return
        if logger := self.own.get("logger"):
            logger.log(level, template, facility, client, text)
        else:  # as librdkafka would have written it
            print(f"%{LEVELS.index(level)}|{time.time():.3f}|{facility}|{client}| {text}", file=sys.stderr)
