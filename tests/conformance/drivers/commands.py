"""The line protocol that ../README.md describes, for all Python drivers."""

import json
import os
import signal
import sys
from collections.abc import Callable
from typing import NamedTuple

EFFECT = "SELECT effect(%s, %s, %s, %s, %s, %s)"
MISUSE = "SELECT inbox.inbox_take(%s, %s, NULL, NULL)"


class Fields(NamedTuple):
    consumer: str
    id: str | None
    context: str | None
    payload: bytes | None
    type: str | None
    position: int | None
    headers: dict[str, str] | None
    key: bytes | None


def parse(words: list[str]) -> Fields:
    raw = [None if it == "-" else bytes.fromhex(it) for it in words]
    consumer, message_id, context, _, label, position, headers, _ = (
        None if it is None else it.decode(errors="replace") for it in raw)
    number = int(position) if position else None
    return Fields(consumer or "", message_id, context, raw[3], label, number, json.loads(headers or "null"), raw[7])


def act(fault: str, payload: bytes | None) -> None:
    """Acts out the faults that need no connection."""
    if fault == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    if fault in ("raise", "idle"):
        raise ValueError(f"the handler failed € {payload!r} \0")


def serve(**commands: Callable[[Fields], object]) -> None:
    for line in sys.stdin:
        command, *words = line.rstrip("\n").split(" ")
        try:
            commands[command](parse(words))
            print("ok", flush=True)
        except Exception as error:
            print(f"error {error!r}", flush=True)
