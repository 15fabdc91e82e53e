"""The line protocol that ../README.md describes, for all Python drivers."""

import json
import sys
from collections.abc import Callable
from typing import NamedTuple

from sequential_inbox import Message


class Command(NamedTuple):
    name: str
    consumer: str
    message: Message


def parse(line: str) -> Command:
    name, *words = line.rstrip("\n").split(" ")
    raw = [None if it == "-" else bytes.fromhex(it) for it in words]
    consumer, message_id, context, _, label, position, headers, _ = (
        None if it is None else it.decode(errors="replace") for it in raw)
    number = int(position) if position else None
    message = Message(message_id, context, raw[3], None, label, number, raw[7], json.loads(headers or "null"))
    return Command(name, consumer or "", message)


def serve(obey: Callable[[Command], str | None]) -> None:
    for line in sys.stdin:
        try:
            outcome = obey(parse(line))
            print(f"ok {outcome}" if outcome else "ok", flush=True)
        except Exception as error:
            print(f"error {error!r}", flush=True)
