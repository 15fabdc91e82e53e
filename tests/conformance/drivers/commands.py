"""The line protocol that ../README.md describes, for all Python drivers."""

import os
import signal
import sys
from collections.abc import Callable

Fields = tuple[str, str | None, str | None, bytes | None, str | None, int | None]

EFFECT = "SELECT effect(%s, %s, %s, %s, %s, %s)"
MISUSE = "SELECT inbox.inbox_take(%s, %s, NULL, NULL)"


def parse(words: list[str]) -> Fields:
    consumer, message_id, context, payload, label, position = (None if it == "-" else bytes.fromhex(it) for it in words)

    def text(field: bytes | None) -> str | None:
        return None if field is None else field.decode()

    return text(consumer) or "", text(message_id), text(context), payload, text(label), int(position) if position else None


def act(fault: str) -> None:
    """Acts out the faults that need no connection."""
    if fault == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    if fault in ("raise", "idle"):
        raise ValueError("the handler failed \0")


def serve(**commands: Callable[[Fields], object]) -> None:
    for line in sys.stdin:
        command, *words = line.rstrip("\n").split(" ")
        try:
            commands[command](parse(words))
            print("ok", flush=True)
        except Exception as error:
            print(f"error {error!r}", flush=True)
