"""The settings of librdkafka that the loop needs."""

import re
from collections.abc import Mapping
from typing import Any

DEFAULTS = {
    "enable.auto.offset.store": False,  # auto-commit then commits only the offsets that the loop has stored
    "auto.offset.reset": "earliest",
    # A topic whose ACL was refused stays unread until the next refresh, by default for five minutes.
    "topic.metadata.refresh.interval.ms": 10_000,
}
NO_COMMITS = "no offset would ever be committed. Only those of finished records are, so auto-commit is safe"
# The spellings of 0 for C's strtol(), which also reads octal and hexadecimal, and ignores a suffix.
ZERO = r"\s*[+-]?(0x0+(?![0-9a-f])|0(?!x[0-9a-f])0*(?![0-7])).*"
# The values that the loop refuses, with the reason. Each pattern matches all spellings that librdkafka accepts for the
# value. confluent-kafka passes each value through str() first.
REFUSED = {
    "enable.auto.offset.store": ("true|t|1", "it would acknowledge records before the inbox has them"),
    "isolation.level": (r"\s*read_uncommitted", "it would process the records of aborted transactions"),
    "enable.auto.commit": ("false|f|0", NO_COMMITS),
    "auto.commit.interval.ms": (ZERO, NO_COMMITS),
}
BROKERS = "bootstrap.servers", "metadata.broker.list", "test.mock.num.brokers"  # without one, librdkafka would idle for ever


def addresses(settings: Mapping[str, Any]) -> str:
    """Returns the bootstrap brokers for the log. If one was given as a URL with a password, the result lacks that part."""
    return next((str(settings[it]).rpartition("@")[2] for it in BROKERS if settings.get(it)), "")


def starts_at_end(settings: Mapping[str, Any]) -> bool:
    """Returns whether a partition without an offset starts at its end. Of the setting's two names, the later one wins."""
    *_, reset = (it for name, it in settings.items() if name.removeprefix("topic.") == "auto.offset.reset")
    return str(reset).strip().lower() in ("latest", "largest", "end")


def complete(config: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the user's settings with the defaults, and raises for a setting that could lose records.

    The defaults come first, so that the user's setting also wins if it has another name, such as one with the prefix
    "topic.".
    """
    settings = {**DEFAULTS, **config}
    # confluent-kafka merges this old form too, so the checks below must see it.
    settings.update(settings.pop("default.topic.config", {}))
    for name, (pattern, reason) in REFUSED.items():
        if re.fullmatch(pattern, str(settings.get(name)), re.IGNORECASE | re.DOTALL):
            raise ValueError(f"remove the Kafka setting {name}: {reason}")
    if not any(str(settings.get(it) or "").strip(" ,") for it in BROKERS):
        raise ValueError("the Kafka setting bootstrap.servers must name a broker")
    return settings
