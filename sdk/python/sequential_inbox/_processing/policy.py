"""The handler and the options of a consumer, and their checks."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from datetime import timedelta
from typing import Any, overload

from .._inbox.isolation import ISOLATIONS, Isolation
from .._inbox.message import LONGEST, Message
from .._inbox.values import check_name, wrong_type

type AnyHandler = Callable[..., object]

MAX_MESSAGES = 10_000  # of a poll or a batch
DEFAULT_LIST_SIZE = 500


# In these results, Any stands for a message or a list. With a union, a type checker would not let a variable that has held
# a bulk handler take an ordinary one. Django's handlers get no database, and a method also gets its owner.
@overload
def bulk[Database, Result](handle: Callable[[Database, list[Message]], Result]) -> Callable[[Database, Any], Result]: ...
@overload
def bulk[Result](handle: Callable[[list[Message]], Result]) -> Callable[[Any], Result]: ...
@overload
def bulk[Owner, Database, Result](
    handle: Callable[[Owner, Database, list[Message]], Result],
) -> Callable[[Owner, Database, Any], Result]: ...
def bulk[Result](handle: Callable[..., Result]) -> Callable[..., Result]:
    """Makes a consumer call `handle` with a list of up to `batch_size` messages, by default 500, in one transaction.

    The list is in order and never empty, and can have several messages of one context. If the handler raises, the list
    is rolled back and split, until the bad message runs by itself. Apply decorators to `handle`, and not to the result.
    You can call the result yourself, with a message or a list.
    """
    return Bulk(unwrap_bulk(handle))


@dataclass(frozen=True)
class Bulk:
    """The result of bulk(). It can also be called with a single message, so that each consumer has one type of handler."""

    handle_list: Callable[..., object]

    def __call__(self, *arguments: Any) -> Any:
        *others, given = arguments
        return self.handle_list(*others, list(given) if isinstance(given, list | tuple) else [given])

    def __get__(self, instance: object, owner: type | None = None) -> Bulk:
        handle: Any = self.handle_list
        return Bulk(handle.__get__(instance, owner)) if is_unbound_method(handle) else self


def is_unbound_method(handle: object) -> bool:
    """Returns whether the handler needs an instance or a class as its first argument.

    It goes by that parameter's name, because a class can also keep a plain function: `handle = bulk(reserve_all)`.
    """
    if inspect.isfunction(handle):
        # An annotation may name a type that only a type checker imports.
        signature = inspect.signature(handle, annotation_format=Format.STRING)
        return next(iter(signature.parameters), None) in ("self", "cls")
    return isinstance(handle, classmethod)


def unwrap_bulk(handle: Callable[..., object]) -> Callable[..., object]:
    return handle.handle_list if isinstance(handle, Bulk) else handle


class DefaultSize(int):
    """Marks a batch_size that the user has not chosen.

    Its value depends on the kind of handler, and must change if dataclasses.replace() gives the consumer another kind.
    """


DEFAULT_SIZE = DefaultSize(1)


@dataclass
class Policy[Handler: AnyHandler]:
    name: str
    handle: Handler
    max_attempts: int = 10
    backoff: timedelta = timedelta(seconds=10)  # the wait before the first retry; it doubles with each failure
    lease: timedelta = timedelta(seconds=30)  # a polled message comes back this long after a crash
    _: KW_ONLY
    timeout: timedelta | None = None  # a handler that takes longer has failed; by default 10 leases, and at least 5 minutes
    shutdown_timeout: timedelta | None = None  # this long after `stop` is set, running handlers are cancelled
    poll_interval: timedelta = timedelta(seconds=1)  # the longest time between two looks for due stored messages
    # How many messages may share a transaction: 1, or 500 with bulk(). Keep 1 if a handler changes a cache or memory.
    batch_size: int = DEFAULT_SIZE
    concurrency: int = 1  # how many contexts process_batch() handles at once, each on its own connection
    isolation: Isolation | None = None  # of a handler's transaction; by default that of the connection
    schema: str = "inbox"
    # Only for a test that lends its connection, and rolls back: the consumer then uses savepoints, and commits nothing.
    test_pool: bool = False

    def __post_init__(self) -> None:
        if isinstance(self.batch_size, DefaultSize):
            self.batch_size = DefaultSize(DEFAULT_LIST_SIZE) if is_bulk(self) else DEFAULT_SIZE
        check_name("name", self.name)
        check_name("schema", self.schema)
        check_count("max_attempts", self.max_attempts, 2**31 - 1)
        check_count("batch_size", self.batch_size, MAX_MESSAGES)
        check_count("concurrency", self.concurrency, MAX_MESSAGES)
        check_duration("backoff", self.backoff, timedelta(0))
        check_duration("lease", self.lease, timedelta.resolution)
        check_duration("poll_interval", self.poll_interval, timedelta.resolution)
        if self.timeout is not None:
            check_duration("timeout", self.timeout, timedelta.resolution)
        if self.shutdown_timeout is not None:
            check_duration("shutdown_timeout", self.shutdown_timeout, timedelta(0))
        if self.isolation not in (None, *ISOLATIONS):
            raise ValueError(f"isolation must be one of {ISOLATIONS}, not {self.isolation!r}")
        if not isinstance(self.test_pool, bool):  # such as "false" from the environment
            raise wrong_type("test_pool", "a boolean", self.test_pool)
        if not callable(handle := unwrap_bulk(self.handle)):
            raise wrong_type("handle", "a function", handle)
        if inspect.isgeneratorfunction(handle) or inspect.isasyncgenfunction(handle):
            raise TypeError("the handler must not be a generator, because calling one runs none of its body")


def is_bulk(policy: Policy[Any]) -> bool:
    return isinstance(policy.handle, Bulk)


def check_count(name: str, value: object, most: int) -> None:
    if isinstance(value, bool) or not isinstance(value, int):
        raise wrong_type(name, "an integer", value)
    if not 1 <= value <= most:
        raise ValueError(f"{name} must be between 1 and {most}, not {value}")


def check_duration(name: str, value: object, least: timedelta) -> None:
    if not isinstance(value, timedelta):
        raise wrong_type(name, "a timedelta", value)
    if not least <= value <= LONGEST:
        raise ValueError(f"{name} must be between {least} and 1,000 years, not {value}")
