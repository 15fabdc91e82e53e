#!/usr/bin/env python3
"""Fails if a client logs a warning or an error that docs/log-messages.md lacks, unless it is listed below.

    scripts/check/docs-log-messages.py [CHECKOUT]    reads the clients of this checkout, or of another one

The page must have each message's *headline* in backticks: its text up to the first colon, without the consumer's name
in front, and with … for each value. The headline of "%s: message %r failed with %s: %s" is `message … failed with …`.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
PAGE = "docs/log-messages.md"


class Client(NamedTuple):
    files: str
    call: str  # matches a call that logs, up to its opening parenthesis
    value: str  # matches a placeholder in a text


CLIENTS = [
    Client("client/src/**/*.rs", r"\b(warn|error)!\(", r"\{[^}]*\}"),
    Client("sdk/python/sequential_inbox/**/*.py", r"(log\w*\.(error|exception|critical)|warn(ing|_once)?)\(", r"%\w|\{[^}]*\}"),
    Client("sdk/node/src/**/*.ts", r"\b(warn|warnOnce|log)\((?!\)|(\w+|\{.*?\}): )", r"\$\{[^}]*\}"),
    Client("sdk/spring/src/main/**/*.java", r"\blog\w*\.(warn|error)\(", r"\{\}"),
]

# These calls only pass on a text that is written elsewhere. Any other call without a text fails the check, because it
# could hide a warning.
FORWARDERS = {
    'warn!(target: "librdkafka", consumer, facility, "{text}")',
    "warn_once(text: str)",
    'warning("%s", text)',
    "warn(error)",
    "warn(text)",
    "warn(settings, text + detail)",
    "log(logger, `${name}: ${text}`)",
}

# These say what has happened, and ask nothing of their reader, so the page leaves them out or shortens them.
SELF_EXPLANATORY = [
    "records that were read but not finished are left to Kafka",
    "finish_on_stop could not finish all records, and leaves some to Kafka",
    "finishOnStop could not finish all records, and leaves some to Kafka",
    "finish_on_stop could not finish the stored records, and leaves them to the next run",
    "finishOnStop could not finish the stored records, and leaves them to the next run",
    "a handler was cancelled at the shutdown timeout",
    "a poll was cancelled at the shutdown timeout",
    "the shutdown_timeout has passed",
    "the shutdown timeout has passed",
    "the shutdown has cancelled message …",
    "failure not recorded",
    "message … failed with …: not recorded",
    "cannot poll",
    "a worker will try again",
    "cannot give messages back",
    "message … will be given back",
    "lost a connection",
    "cannot discard the connection",
    "the connection was lost during COMMIT",
    "the connection was lost while committing",
    "Kafka has not answered in time, and will redeliver the last records",
    "cannot leave the Kafka group",
    "stopping",
]

STRING = r'"(?:[^"\\]|\\.)*"|`(?:[^`\\]|\\.)*`'
TEXT = rf"(?:f?(?:{STRING})[\s+]*)+"  # one string, or several that are joined


def calls(source: str, client: Client) -> Iterator[tuple[int, str]]:
    """Yields the line number and the code of each call that logs."""
    for start in re.finditer(client.call, source):
        depth = 0
        for token in re.compile(rf"{STRING}|[()]", re.DOTALL).finditer(source, start.start()):
            depth += {"(": 1, ")": -1}.get(token[0], 0)
            if depth == 0:
                yield source.count("\n", 0, start.start()) + 1, source[start.start() : token.end()]
                break


def text_of(call: str, source: str) -> str:
    """Returns the first text among the call's arguments, or that of the variable which is its first argument."""
    found = re.search(rf"[(,]\s*({TEXT})", call, re.DOTALL)
    if not found and (variable := re.search(r"\((\w+)", call)):
        found = re.search(rf"^ *{variable[1]} = \(?\s*({TEXT})", source, re.DOTALL | re.MULTILINE)
    text = "".join(it[1:-1] for it in re.findall(STRING, found[1] if found else "", re.DOTALL))
    return re.sub(r"\\\n\s*", "", text).replace("\\n", ": ")


def headline(text: str) -> str:
    text = re.sub(r"^(…|sequential-inbox): ", "", re.sub("…+", "…", text))
    return re.split(r"[:.] ", text)[0].replace("`", "").strip("… ")


def faults(checkout: Path, client: Client, documented: set[str]) -> Iterator[str]:
    count = 0
    for file in sorted(checkout.glob(client.files)):
        source = file.read_text(encoding="utf-8")
        for line, call in calls(source, client):
            count += 1
            found = headline(re.sub(client.value, "…", text_of(call, source)))
            if not found and call not in FORWARDERS:
                yield f"{file.relative_to(checkout)}:{line}: cannot find the text of {call}"
            elif found and found not in documented:
                yield f"{file.relative_to(checkout)}:{line}: {PAGE} lacks `{found}`"
    if count == 0:
        yield f"found no warning in {client.files}"


def main() -> None:
    checkout = Path(sys.argv[1]) if len(sys.argv) > 1 else ROOT
    page = (ROOT / PAGE).read_text(encoding="utf-8")
    documented = {headline(it) for it in re.findall(r"`([^`\n]+)`", page) + SELF_EXPLANATORY}
    sys.exit("\n".join(fault for client in CLIENTS for fault in faults(checkout, client, documented)) or None)


if __name__ == "__main__":
    main()
