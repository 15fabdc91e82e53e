"""Spans and metrics, if OpenTelemetry's API is installed. They have no content and no error text, and never raise."""

import json
import logging
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Literal

from .._inbox.message import Message, Outcome
from .._libraries.versions import is_before

log = logging.getLogger("sequential_inbox")

try:
    from opentelemetry import context, metrics, propagate, trace, version

    HAS_API = not is_before(version.__version__, 1, 30)
    if not HAS_API:  # no error, because the application may have it only as another package's dependency
        log.warning("sequential-inbox records no spans or metrics: it needs opentelemetry-api 1.30 or later")
except Exception:  # the import also fails if an environment variable names a propagator that is not installed
    HAS_API = False

SCOPE = "sequential_inbox"
BUCKETS = 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10  # those of the semantic conventions
# Headers with more bytes than this get no trace context. The inbox accepts 1 MiB of them, measured in jsonb's text, where a
# number can be 50 times as long as in ours.
MAX_HEADERS = 16_384

type Ending = Outcome | Literal["error", "repeated"]


class Span:
    """The span and the metrics of one attempt at a message, or at a bulk handler's list.

    In a worker, the current span is that of whoever has called work(), so it does not become the parent.
    """

    def __init__(self, consumer: str, subject: Message | list[Message], is_worker: bool) -> None:
        self.start = time.monotonic()
        self.span: trace.Span | None = None
        self.context: context.Context | None = None
        self.attributes = attributes_of(consumer)
        with suppress(Exception):
            if tracer := current_tracer():
                attributes: dict[str, str | int] = {**self.attributes}
                if isinstance(subject, list):
                    parent, links = parent_context(None, is_worker), links_to(subject)
                    attributes["messaging.batch.message_count"] = len(subject)
                else:
                    parent, links = parent_context(subject.headers, is_worker), []
                    attributes |= {} if subject.id is None else {"messaging.message.id": subject.id}
                self.span = tracer.start_span(f"process {consumer}", parent, trace.SpanKind.CONSUMER, attributes, links)
                self.context = trace.set_span_in_context(self.span, parent)

    def __enter__(self) -> None:
        """Makes this span the current one."""
        self.token = None
        if self.context is not None:
            with suppress(Exception):
                self.token = context.attach(self.context)

    def __exit__(self, *_: object) -> None:
        if self.token is not None:
            context.detach(self.token)

    def fail(self, error: BaseException) -> None:
        self.attributes["error.type"] = type(error).__qualname__

    def end(self, *outcomes: Ending) -> None:
        """Ends the span, and counts a message for each outcome.

        "repeated" is not counted: it means that the messages were rolled back and will run again. The span of a list says
        "processed" if any of its messages is.
        """
        self.attributes["inbox.outcome"] = "processed" if "processed" in outcomes else outcomes[0]
        if HAS_API and "repeated" not in outcomes:
            with suppress(Exception):
                counter, histogram = instruments(metrics.get_meter_provider())
                seconds = time.monotonic() - self.start
                for outcome in outcomes:
                    attributes = self.attributes | {"inbox.outcome": outcome}
                    counter.add(1, attributes, self.context)
                    histogram.record(seconds, attributes, self.context)
        if self.span is not None:
            with suppress(Exception):
                self.span.set_attributes(self.attributes)
                if "error.type" in self.attributes:
                    self.span.set_status(trace.StatusCode.ERROR)
                self.span.end()


def attributes_of(consumer: str) -> dict[str, str]:
    return {
        "messaging.system": SCOPE,
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": consumer,
    }


def count_ignored(consumer: str, count: int) -> None:
    """Counts records that `identify` has ignored. They are no attempts, so they have neither a span nor a duration."""
    if HAS_API:
        with suppress(Exception):
            counter, _ = instruments(metrics.get_meter_provider())
            counter.add(count, attributes_of(consumer) | {"inbox.outcome": "ignored"})


def with_trace(arguments: Mapping[str, object]) -> Mapping[str, object]:
    """Adds the current trace context to the headers that a call may store, unless they have one.

    It adds none without an id, because the inbox then recognizes a redelivery by its content and headers.
    """
    with suppress(Exception):
        if current_tracer() and arguments["id"] and "headers" in arguments:
            data = arguments["headers"] or b"{}"
            headers = json.loads(data) if isinstance(data, bytes) and len(data) <= MAX_HEADERS else None
            if isinstance(headers, dict) and not trace_of(extract(headers)):
                added: dict[str, str] = {}
                propagate.inject(added, trace.set_span_in_context(trace.get_current_span(), context.Context()))  # no baggage
                if added and {it.lower() for it in headers}.isdisjoint(it.lower() for it in added):
                    return {**arguments, "headers": json.dumps(headers | added, ensure_ascii=False).encode()}
    return arguments


def parent_context(headers: object, is_worker: bool) -> context.Context:
    """Prefers the trace that the headers name. The caller's span wins if it belongs to that trace, or they name none."""
    named, current = extract(headers), context.get_current()
    return current if not is_worker and trace_of(named) in (0, trace_of(current)) else named


def links_to(messages: list[Message]) -> list[trace.Link]:
    origins = (trace.get_current_span(extract(it.headers)).get_span_context() for it in messages if it.headers)
    return [trace.Link(it) for it in origins if it.is_valid]


def extract(headers: object) -> context.Context:
    """The names of HTTP headers come in any case, but a propagator looks for lowercase ones."""
    items = headers.items() if isinstance(headers, dict) else ()
    return propagate.extract({str(name).lower(): it for name, it in items if isinstance(it, str)}, context.Context())


def trace_of(it: context.Context) -> int:
    """Returns 0 if there is none."""
    return trace.get_current_span(it).get_span_context().trace_id


def current_tracer() -> trace.Tracer | None:
    return tracer_of(trace.get_tracer_provider()) if HAS_API else None


@lru_cache(maxsize=1)
def tracer_of(provider: trace.TracerProvider) -> trace.Tracer | None:
    """Returns None without an SDK, which the application may still set up later."""
    tracer = provider.get_tracer(SCOPE)
    return None if isinstance(tracer, trace.ProxyTracer | trace.NoOpTracer) else tracer


@lru_cache(maxsize=1)
def instruments(provider: metrics.MeterProvider) -> tuple[metrics.Counter, metrics.Histogram]:
    meter = provider.get_meter(SCOPE)
    counter = meter.create_counter("messaging.client.consumed.messages", "{message}", "Attempts to process a message")
    histogram = meter.create_histogram(
        "messaging.process.duration", "s", "Duration of an attempt", explicit_bucket_boundaries_advisory=BUCKETS
    )
    return counter, histogram
