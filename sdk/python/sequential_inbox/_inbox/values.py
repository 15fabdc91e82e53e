"""Turns a message into values that PostgreSQL accepts, and refuses wrong types before a driver can convert them."""

import json
import re
from contextlib import suppress
from dataclasses import replace
from uuid import UUID

from .message import BYTES, Message

NOT_TEXT = re.compile("[\0\ud800-\udfff]")  # PostgreSQL rejects these in text and jsonb
MAX_BIGINT = 2**63 - 1
JSON = json.JSONEncoder(allow_nan=False, ensure_ascii=False)  # SQL_ASCII refuses an escape such as \u00e9


def as_stored(message: Message) -> Message:
    """Returns the message with the id, context and type that the inbox stores."""
    if not isinstance(message, Message):
        raise TypeError(f"expected a sequential_inbox.Message, not {type(message).__module__}.{type(message).__name__}")
    stored = _identifier("id", message.id), _identifier("context", message.context), _text("type", message.type)
    if stored == (message.id, message.context, message.type):
        return message
    return replace(message, id=stored[0], context=stored[1], type=stored[2])


def envelope(stored: Message) -> dict[str, object]:
    """Returns the SQL arguments that identify a message. Pass it a result of as_stored()."""
    return {"id": stored.id, "context": stored.context, "type": stored.type, "position": _position(stored.position)}


def content(message: Message) -> dict[str, object]:
    """Returns the arguments that the inbox needs to store the message."""
    return _payload(message) | {"message_key": _bytes("message_key", message.message_key), "headers": _json(message.headers)}


def payload_size(message: Message) -> int:
    payload = message.payload or message.payload_text or b""
    return len(utf8(payload) if isinstance(payload, str) else payload)


def as_text(payload: bytes) -> str | None:
    """Returns the payload as a database in UTF-8 would show it in payload_text, or None if it is not valid text."""
    with suppress(UnicodeDecodeError):
        return None if b"\0" in payload else payload.decode()
    return None


def utf8(text: str) -> bytes:
    return text.encode(errors="surrogatepass")


def readable(text: str) -> str:
    """Replaces what PostgreSQL rejects. Different texts can become equal, so this is not for ids."""
    return NOT_TEXT.sub("\ufffd", text)


def check_name(name: str, value: object) -> None:
    if not isinstance(value, str):
        raise wrong_type(name, "a string", value)
    if not value or NOT_TEXT.search(value):
        raise ValueError(f"{name} must be valid text and not empty, but is {value!r}")


def wrong_type(name: str, expected: str, value: object) -> TypeError:
    return TypeError(f"{name} must be {expected}, not {type(value).__name__}")


def _identifier(name: str, value: object) -> str | None:
    if isinstance(value, UUID):
        return str(value)
    if isinstance(value, int) and not isinstance(value, bool):
        return str(int(value))
    return _text(name, value)


def _text(name: str, value: object) -> str | None:
    """Writes invalid text in hexadecimal, so that different ids stay different (W13)."""
    if value is None:
        return None
    if not isinstance(value, str):
        raise wrong_type(name, "a string or bytes", value)
    return r"\x" + utf8(value).hex() if NOT_TEXT.search(value) else value


def _position(value: object) -> int | None:
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int):
        raise wrong_type("position", "an integer", value)
    # A position beyond bigint would fail the call itself, for ever. Clamped, it is still invalid, but reaches the inbox,
    # which dead-letters the message.
    return min(max(int(value), -MAX_BIGINT), MAX_BIGINT)


def _payload(message: Message) -> dict[str, object]:
    data = _bytes("payload", message.payload)
    text: object = message.payload_text
    if text is None:
        return {"payload": data}
    if not isinstance(text, str):
        raise wrong_type("payload_text", "a string", text)
    if data is not None and data != utf8(text):  # a polled message has both, and so can that of a handler
        raise ValueError("payload and payload_text differ: pass only one of them")
    # The inbox stores the same bytes either way, but only ASCII is valid text in each encoding of a database (W14).
    return {"payload_text": text} if data is None and text.isascii() and "\0" not in text else {"payload": utf8(text)}


def _bytes(name: str, value: object) -> bytes | None:
    if value is None:
        return None
    if not isinstance(value, BYTES):
        raise wrong_type(name, "bytes", value)
    return bytes(value)


def _json(headers: object) -> bytes | None:
    if headers is None:
        return None
    if not isinstance(headers, dict | list):
        raise wrong_type("headers", "a dict", headers)
    text = JSON.encode(headers)
    if r"\u0000" in text or NOT_TEXT.search(text):
        text = JSON.encode(_readable_json(headers))
    return text.encode()


def _readable_json(value: object) -> object:
    if isinstance(value, dict):
        return {_readable_json(name): _readable_json(it) for name, it in value.items()}
    if isinstance(value, list | tuple):
        return [_readable_json(it) for it in value]
    return readable(value) if isinstance(value, str) else value
