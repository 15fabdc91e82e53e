"""Spans and metrics, with OpenTelemetry's SDK and its in-memory exporters."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any
from unittest.mock import patch

from opentelemetry import baggage, context, propagate, trace
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from pytest import LogCaptureFixture, fixture, mark, raises
from sequential_inbox import Message, Permanent, Postpone
from sqlalchemy import event

from stacks import NAMES, Stack, settled, started
from support import NEVER, fail_once, ledger, messages, value
from topics import BOTH_STYLES, Topic

COMMON = {
    "messaging.system": "sequential_inbox",
    "messaging.operation.name": "process",
    "messaging.operation.type": "process",
    "messaging.destination.name": "plain",
}
TRACEPARENT = f"00-{7:032x}-{8:016x}-01"


class Sdk:
    def __init__(self) -> None:
        self.exporter, self.reader = InMemorySpanExporter(), InMemoryMetricReader()
        self.traces, self.meters = TracerProvider(), MeterProvider([self.reader])
        self.traces.add_span_processor(SimpleSpanProcessor(self.exporter))

    @contextmanager
    def span(self) -> Iterator[Any]:
        with self.traces.get_tracer("application").start_as_current_span("own") as it:
            yield it.get_span_context()

    def spans(self) -> list[Any]:
        spans: Any = self.exporter.get_finished_spans()
        return [it for it in spans if it.instrumentation_scope.name == "sequential_inbox"]

    def outcomes(self) -> list[tuple[str, ...]]:
        names = "messaging.message.id", "inbox.outcome", "error.type"
        return [tuple(it.attributes[name] for name in names if name in it.attributes) for it in self.spans()]

    def points(self, name: str) -> dict[str, Any]:
        data: Any = self.reader.get_metrics_data()
        [metric] = (it for it in data.resource_metrics[0].scope_metrics[0].metrics if it.name == name)
        return {it.attributes["inbox.outcome"]: it for it in metric.data.data_points}

    def counts(self) -> dict[str, int]:
        return {outcome: it.value for outcome, it in self.points("messaging.client.consumed.messages").items()}


@fixture
def sdk() -> Iterator[Sdk]:
    """A process can set its global providers only once. traced.py does that."""
    it = Sdk()
    with (
        patch("opentelemetry.trace.get_tracer_provider", lambda: it.traces),
        patch("opentelemetry.metrics.get_meter_provider", lambda: it.meters),
    ):
        yield it


@fixture(scope="module")
def stack() -> Iterator[Stack]:
    with started("psycopg2") as it:
        yield it


def stored_headers() -> Any:
    return value("SELECT jsonb_object_agg(idempotence_id, headers) FROM inbox.sequenced_message")


@mark.parametrize("name", NAMES)
@mark.parametrize("has_header", [True, False])
def test_a_trace_leads_from_the_producer_through_a_failure_to_the_retry(sdk: Sdk, name: str, has_header: bool) -> None:
    async def handle(db: Any, message: Message) -> None:
        current.append(trace.get_current_span().get_span_context())
        fail_once(message)
        stop.set()

    async def produce() -> Any:
        headers: dict[str, str] = {}
        with sdk.span() as producer:
            if not has_header:  # as in a webhook, whose framework has made the producer's span the current one
                return producer, await settled(consumer.process(Message("one", payload_text="secret")))
            propagate.inject(headers)
        return producer, await settled(consumer.process(Message("one", payload_text="secret", headers=headers)))

    current: list[Any] = []
    stop = threading.Event()
    with started(name) as stack:
        consumer = stack.consumer("plain", handle, backoff=timedelta(0), timeout=NEVER if has_header else None)
        producer, outcome = stack.run(produce())
        assert outcome == "retry"
        stack.run(consumer.work(1, stop))

    failure, retry = spans = sdk.spans()
    assert [it.context for it in spans] == current and {it.trace_id for it in current} == {producer.trace_id}
    assert failure.parent.span_id == producer.span_id
    assert retry.parent.span_id == (producer if has_header else failure.context).span_id
    assert {(it.name, it.kind, it.events, it.status.description) for it in spans} == {
        ("process plain", trace.SpanKind.CONSUMER, (), None)
    }
    assert (failure.status.status_code, retry.status.status_code) == (trace.StatusCode.ERROR, trace.StatusCode.UNSET)
    failed = COMMON | {"inbox.outcome": "retry", "error.type": "ValueError"}
    assert failure.attributes == failed | {"messaging.message.id": "one"}
    assert retry.attributes == COMMON | {"inbox.outcome": "processed", "messaging.message.id": "one"}
    assert sdk.counts() == {"retry": 1, "processed": 1}
    duration = sdk.points("messaging.process.duration")["retry"]
    assert (duration.count, duration.attributes, duration.explicit_bounds[0]) == (1, failed, 0.005) and duration.sum > 0


def test_each_outcome_is_counted(sdk: Sdk, stack: Stack) -> None:
    async def handle(db: Any, message: Message) -> None:
        if error := {"b": Permanent(), "c": Postpone(60), "d": KeyboardInterrupt()}.get(message.id or ""):
            raise error

    with raises(KeyboardInterrupt):
        stack.consumer("plain", handle).process_batch(messages("aabcd"))
    assert sdk.outcomes() == [
        ("a", "processed"), ("a", "not_taken"), ("b", "dead_letter", "Permanent"), ("c", "postponed"),
        ("d", "error", "KeyboardInterrupt"),
    ]
    assert sdk.counts() == dict.fromkeys(["processed", "not_taken", "dead_letter", "postponed", "error"], 1)


def test_each_message_of_a_batch_has_its_own_span_and_counts_once(sdk: Sdk, stack: Stack) -> None:
    current: list[Any] = []

    async def handle(db: Any, message: Message) -> None:
        current.append(trace.get_current_span().get_span_context())
        if message.id == "f":
            raise ValueError

    stack.consumer("plain", handle, batch_size=4).process_batch(messages("aabc"))
    assert sdk.outcomes() == [("a", "processed"), ("a", "not_taken"), ("b", "processed"), ("c", "processed")]
    assert current == [sdk.spans()[it].context for it in (0, 2, 3)]
    stack.consumer("plain", handle, batch_size=4).process_batch(messages("efgh"))
    assert sdk.outcomes()[4:] == [
        ("e", "repeated"), ("f", "repeated"), ("e", "processed"), ("f", "retry", "ValueError"), ("g", "processed"),
        ("h", "processed"),
    ]
    assert sdk.counts() == {"processed": 6, "not_taken": 1, "retry": 1}


def test_a_list_has_one_span_with_links_and_counts_each_message_once(sdk: Sdk, stack: Stack) -> None:
    current: list[Any] = []

    async def handle(db: Any, given: list[Message]) -> None:
        current.append(trace.get_current_span().get_span_context())
        if given[-1].id == "d":
            raise ValueError

    consumer = stack.bulk_consumer("plain", handle)
    with sdk.span() as own:
        consumer.process_batch([*messages("aa"), Message("b", headers={"traceparent": TRACEPARENT.encode()})])
    [span] = sdk.spans()
    assert span.attributes == {**COMMON, "inbox.outcome": "processed", "messaging.batch.message_count": 3}
    assert (span.parent, [span.context], [it.context.trace_id for it in span.links]) == (own, current, [7])
    consumer.process_batch(messages("cd"))
    assert sdk.outcomes()[1:] == [("repeated",), ("c", "processed"), ("d", "retry", "ValueError")]
    durations = {outcome: it.count for outcome, it in sdk.points("messaging.process.duration").items()}
    assert sdk.counts() == durations == {"processed": 3, "not_taken": 1, "retry": 1}


def test_the_parent_is_the_current_span_only_in_the_trace_of_the_headers(sdk: Sdk, stack: Stack) -> None:
    async def handle(db: Any, message: Message) -> None:
        if message.id == "stored":
            stop.set()

    consumer, stop = stack.consumer("plain", handle), threading.Event()
    consumer.put(Message("stored"))
    with sdk.span() as own:
        consumer.process(Message("same", headers={"traceparent": f"00-{own.trace_id:032x}-{8:016x}-01"}))
        consumer.process(Message("other", headers={"Traceparent": TRACEPARENT}))
        consumer.work(1, stop)
    assert [it.parent and it.parent.span_id for it in sdk.spans()] == [own.span_id, 8, None]


def test_a_stored_message_gets_only_the_trace_context_and_only_if_that_harms_nothing(sdk: Sdk, stack: Stack) -> None:
    untouched: dict[str, Any] = {
        "traced": {"Traceparent": TRACEPARENT}, "garbled": {"traceparent": "?"}, "list": [["a", "b"]],
        "full": {"a": "x" * (2**20 - 20)},
    }
    consumer, given = stack.consumer("steps", stack.book, batch_size=4), {"a": "b"}
    token = context.attach(baggage.set_baggage("user", "secret"))
    try:
        with sdk.span():
            trace_context: dict[str, str] = {}
            propagate.inject(trace_context)
            for id, headers in (untouched | {"put": given}).items():
                consumer.put(Message(id, id, position=1, headers=headers))
            consumer.process_batch(Message(it, it, position=2) for it in "abcd")
    finally:
        context.detach(token)
    assert trace_context.pop("baggage") and given == {"a": "b"}
    assert stored_headers() == untouched | {"put": given | trace_context} | dict.fromkeys("abcd", trace_context)


def test_a_redelivered_message_without_an_id_is_one_dead_letter(sdk: Sdk, stack: Stack) -> None:
    consumer = stack.consumer("plain", stack.book, batch_size=4)
    for call in consumer.process, consumer.put, lambda it: consumer.process_batch([it] * 4):
        with sdk.span():
            call(Message(None, payload=b"{}"))
    assert value("SELECT count(*) FROM inbox.inbox_messages") == 1


def test_without_an_sdk_nothing_is_added(stack: Stack) -> None:
    token = context.attach(propagate.extract({"traceparent": TRACEPARENT}))
    try:
        stack.consumer("plain", stack.book).put(Message("m"))
    finally:
        context.detach(token)
    assert stored_headers() == {"m": None}


@mark.parametrize("broken", [
    "sdk.trace.Tracer.start_span", "sdk.trace.Span.end", "propagate.extract", "propagate.inject", "context.attach",
    "sdk.metrics.Meter.create_counter",
])
def test_an_error_in_telemetry_affects_no_message(sdk: Sdk, stack: Stack, broken: str) -> None:
    with patch(f"opentelemetry.{broken}", side_effect=OSError) as mock:
        assert stack.consumer("plain", stack.book, batch_size=4).process_batch(messages("abcde")) == ["processed"] * 5
    assert mock.called and ledger() == list("abcde")


@mark.parametrize("name", BOTH_STYLES)
def test_the_kafka_loop_counts_errors_while_logins_are_refused(sdk: Sdk, name: str, caplog: LogCaptureFixture) -> None:
    """The outage begins after the first record, so that the second one meets it in the dispatcher."""

    def checkout(*_: object) -> None:
        if is_down.is_set() and "the records will be repeated" not in caplog.text:
            raise ConnectionRefusedError

    async def scene() -> None:
        topic.send("a")
        await stack.until(ledger)
        is_down.set()
        topic.send("b")
        await stack.until(lambda: len(ledger()) == 2)

    topic, is_down = Topic(), threading.Event()
    with started(name, size=4) as stack:
        event.listen(getattr(stack.source, "sync_engine", stack.source), "checkout", checkout)
        topic.consume_while(stack, stack.consumer("billing", stack.book, concurrency=2), scene)
    assert set(sdk.counts()) == {"error", "processed"} and ("b", "error", "ConnectionRefusedError") in sdk.outcomes()
