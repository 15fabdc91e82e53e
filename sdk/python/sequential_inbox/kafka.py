"""Feeds any consumer from Kafka. It needs the extra `kafka`."""

import inspect
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any, overload

from ._consumers import Async, Blocking
from ._kafka.client import Client
from ._kafka.identity import Identify
from ._kafka.service import Service
from ._kafka.settings import complete
from ._message import Message
from ._styles import Event, finish
from ._values import wrong_type

__all__ = ["consume"]


@overload
def consume(
    consumer: Blocking[Any], config: Mapping[str, Any], topics: Iterable[str], *,
    identify: Callable[[Message], Message] | None = None, stop: Event | None = None,
) -> None: ...
@overload
def consume(
    consumer: Async[Any], config: Mapping[str, Any], topics: Iterable[str], *,
    identify: Identify | None = None, stop: Event | None = None,
) -> Coroutine[Any, Any, None]: ...
def consume(
    consumer: Blocking[Any] | Async[Any], config: Mapping[str, Any], topics: Iterable[str], *,
    identify: Identify | None = None, stop: Event | None = None,
) -> Coroutine[Any, Any, None] | None:
    """Passes each poll to process_batch(), acknowledges it afterwards, and runs as many workers as `concurrency`.

    Await it if the consumer is one for asyncio. `config` has the settings of confluent-kafka, with `bootstrap.servers`
    and `group.id`. A message's id is the record's last header `id`, its context the Kafka key, and its type the topic.

    `identify` gets that message, and returns one with another id, context, type or position, as dataclasses.replace()
    does. If it raises Permanent, or a parser's error such as ValueError, the record becomes a dead letter. After any
    other error, the record is repeated, and all others wait. While one call outlives the lease, is_alive() is false.

    It runs until `stop` is set, by default at SIGTERM or Ctrl-C, and outlasts outages of Kafka and of the database. The
    running poll then finishes, within the consumer's shutdown_timeout. It raises a fatal error of Kafka or the workers.
    """
    if not isinstance(consumer, Blocking | Async):
        raise wrong_type("consumer", "a Consumer or an AsyncConsumer", consumer)
    if isinstance(topics, str):
        raise wrong_type("topics", "a list of names", topics)
    if not (topics := list(topics)):
        raise ValueError("topics must not be empty")
    if identify is not None and not callable(identify):
        raise wrong_type("identify", "a function", identify)
    if isinstance(consumer, Blocking) and inspect.iscoroutinefunction(identify):
        raise TypeError("an async identify needs an AsyncConsumer")
    call = Service(consumer, Client(consumer.name, complete(config), topics), identify).run(stop)
    return call if isinstance(consumer, Async) else finish(call)
