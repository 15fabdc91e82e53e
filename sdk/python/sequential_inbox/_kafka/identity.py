"""Applies the application's `identify`, and tells bad content, which no repeat can cure, from its other errors."""

import inspect
import logging
from collections.abc import Awaitable, Callable
from dataclasses import FrozenInstanceError, replace

from .._errors import causes, decision, is_instance, kind_and_stack, sqlstate
from .._handler import fresh
from .._message import Message, Permanent
from .._values import as_stored, envelope, wrong_type

Identify = Callable[[Message], Message | Awaitable[Message]]

# The built-in ones also stand for a missing field, or one of the wrong type. JSON's and Pydantic's errors are ValueErrors.
BAD_CONTENT = {
    "avro.errors.AvroException",
    "builtins.ArithmeticError",
    "builtins.AttributeError",
    "builtins.EOFError",
    "builtins.LookupError",
    "builtins.RecursionError",
    "builtins.TypeError",
    "builtins.ValueError",
    "confluent_kafka.serialization.SerializationError",
    "google.protobuf.message.DecodeError",
    "msgspec.DecodeError",
    "struct.error",
    "xml.etree.ElementTree.ParseError",
}
OUTAGES = {
    "aiohttp.client_exceptions.ClientError",
    "builtins.OSError",
    "confluent_kafka.schema_registry.error.SchemaRegistryError",
    "django.db.utils.Error",
    "httpx.HTTPError",
    "psycopg.Error",
    "psycopg2.Error",
    "sqlalchemy.exc.DBAPIError",
    "sqlalchemy.exc.TimeoutError",
    "urllib3.exceptions.HTTPError",
}

log = logging.getLogger("sequential_inbox")


async def identified(consumer: str, message: Message, identify: Identify, can_await: bool, logged: set[str]) -> Message:
    """Raises if the record must be repeated. A bug fails for each record, so the kinds of error in `logged` get no stack."""
    try:
        result = identify(fresh(message))
        if can_await and inspect.isawaitable(result):
            result = await result
        if isinstance(result, Message):
            return replace(message, **envelope(as_stored(result)))  # type: ignore[arg-type]
    except Exception as error:
        if not is_bad_content(error):
            raise
        kind, stack = kind_and_stack(error)
        detail = kind if kind in logged else f"{kind}\n{stack}"
        logged.add(kind)
        log.warning("%s: identify has refused the record %s with %s", consumer, place(message), detail)
        return unidentified(message, error)
    raise wrong_type("the result of identify", "a Message", result)  # a bug must not dead-letter a whole topic


def place(message: Message) -> str:
    """Returns the topic, partition and offset."""
    return str((message.headers or {})["kafka_record"])


def unidentified(message: Message, error: Exception) -> Message:
    """Without an id, it is a dead letter. The error's text could vary, and a redelivery would then leave another one."""
    headers = {**(message.headers or {}), "identity_error": type(error).__name__}
    return Message(None, payload=message.payload, message_key=message.message_key, headers=headers)


def is_bad_content(error: Exception) -> bool:
    """An unknown error is not, because a schema registry may be down. A parser can wrap that in an error of its own."""
    if request := decision(error):
        return isinstance(request, Permanent)
    if isinstance(error, FrozenInstanceError):  # an AttributeError, but it would recur for each record
        return False
    has_outage = any(is_instance(it, OUTAGES) or sqlstate(it) for it in causes(error, with_contexts=True))
    return not has_outage and any(is_instance(it, BAD_CONTENT) for it in causes(error))
