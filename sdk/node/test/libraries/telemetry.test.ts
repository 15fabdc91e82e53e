// OpenTelemetry's SDK, with exporters that stay in memory.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { beforeEach, test } from "node:test";
import { context, metrics, propagation, SpanKind, SpanStatusCode, trace, type Span } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { CompositePropagator, W3CBaggagePropagator, W3CTraceContextPropagator } from "@opentelemetry/core";
import { AggregationTemporality, MeterProvider, MetricReader, type Histogram } from "@opentelemetry/sdk-metrics";
import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider, type ReadableSpan } from "@opentelemetry/sdk-trace";
import { bulk, Consumer, Postpone, type Message } from "sequential-inbox";
import { billing, book, column, pool, workUntil } from "../support.js";

class Reader extends MetricReader {
  async onForceFlush(): Promise<void> {}
  async onShutdown(): Promise<void> {}
}

const exporter = new InMemorySpanExporter();
const spanProcessor = new SimpleSpanProcessor({ exporter });
let reader: Reader;
trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [spanProcessor] }));
context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
propagation.setGlobalPropagator(new CompositePropagator({ propagators: [new W3CTraceContextPropagator(), new W3CBaggagePropagator()] }));
beforeEach(() => {
  exporter.reset();
  metrics.disable();
  reader = new Reader({ aggregationTemporalitySelector: () => AggregationTemporality.DELTA });
  metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }));
});

const tracer = trace.getTracer("test");
const spans = (): ReadableSpan[] => exporter.getFinishedSpans().filter((it) => it.instrumentationScope.name === "sequential_inbox");
const idOf = (span: Span | ReadableSpan | undefined): string | undefined => span?.spanContext().spanId;
const traceparent = (span: Span): string => `00-${span.spanContext().traceId}-${idOf(span)}-01`;
const within = <T>(span: Span, work: () => T): T => context.with(trace.setSpan(context.active(), span), work);
const storedHeaders = (): Promise<unknown[]> => column("SELECT headers FROM inbox.sequenced_message ORDER BY id");

async function collect() {
  const [scope] = (await reader.collect()).resourceMetrics.scopeMetrics;
  assert.equal(scope.scope.name, "sequential_inbox");
  return Object.fromEntries(scope.metrics.map((it) => [it.descriptor.name, it]));
}

async function counts(): Promise<Record<string, unknown>> {
  const { dataPoints } = (await collect())["messaging.client.consumed.messages"];
  return Object.fromEntries(dataPoints.map((it) => [it.attributes["inbox.outcome"], it.value]));
}

const COMMON = {
  "messaging.system": "sequential_inbox",
  "messaging.operation.name": "process",
  "messaging.operation.type": "process",
  "messaging.destination.name": "billing",
};

test("a trace leads from the producer through a failure to the retry", async () => {
  class CardRefused extends Error {}
  const current: unknown[] = [];
  const consumer = billing(async (db, message) => {
    await book(db, message);
    current.push(idOf(trace.getActiveSpan()));
    if (message.attempts === 0) throw new CardRefused("secret");
  }, { backoffMs: 0 });
  const headers: Record<string, string> = { token: "secret" };
  const producer = tracer.startSpan("send", { kind: SpanKind.PRODUCER });
  within(producer, () => propagation.inject(context.active(), headers));
  const asBytes = Object.fromEntries(Object.entries(headers).map(([name, it]) => [name, Buffer.from(it)]));
  const message = { id: "m", context: "secret", payloadText: "secret", headers: asBytes };

  await consumer.process(message);
  await within(tracer.startSpan("start-up"), () => workUntil(consumer, 1, "EXISTS (SELECT FROM ledger)"));
  await consumer.process(message);

  const outcomes = [{ "inbox.outcome": "retry", "error.type": "CardRefused" }, { "inbox.outcome": "processed" }, { "inbox.outcome": "not_taken" }];
  assert.deepEqual(spans().map((it) => it.attributes), outcomes.map((it) => ({ ...COMMON, "messaging.message.id": "m", ...it })));
  assert.deepEqual(spans().map((it) => it.status), [SpanStatusCode.ERROR, SpanStatusCode.UNSET, SpanStatusCode.UNSET].map((code) => ({ code })));
  for (const span of spans()) {
    assert.deepEqual([span.name, span.kind, span.events], ["process billing", SpanKind.CONSUMER, []]);
    assert.deepEqual([span.spanContext().traceId, span.parentSpanContext?.spanId], [producer.spanContext().traceId, idOf(producer)]);
  }
  assert.deepEqual(current, spans().slice(0, 2).map(idOf));

  const { "messaging.client.consumed.messages": counter, "messaging.process.duration": histogram } = await collect();
  assert.deepEqual(counter.dataPoints.map((it) => [it.attributes, it.value]), outcomes.map((it) => [{ ...COMMON, ...it }, 1]));
  assert.deepEqual(histogram.dataPoints.map((it) => it.attributes), counter.dataPoints.map((it) => it.attributes));
  const { count, sum = 0, buckets } = histogram.dataPoints[0].value as Histogram;
  assert.deepEqual([histogram.descriptor.unit, count, sum > 0, buckets.boundaries.at(-1)], ["s", 1, true, 10]);
});

test("the parent is the current span, unless the headers name another trace, and in work only they count", async () => {
  const [producer, unrelated] = [tracer.startSpan("send"), tracer.startSpan("poll")];
  const receiver = within(producer, () => tracer.startSpan("receive"));
  const [consumer, headers] = [billing(book), { traceparent: traceparent(producer) }];
  await within(receiver, () => consumer.process({ id: 1, headers }));
  await within(unrelated, () => consumer.process({ id: 2, headers }));
  await within(unrelated, () => consumer.process({ id: 3 }));
  await consumer.put({ id: 4 });
  await within(unrelated, () => workUntil(consumer, 1, "count(*) = 4 FROM ledger"));
  assert.deepEqual(spans().map((it) => it.parentSpanContext?.spanId), [receiver, producer, unrelated, undefined].map(idOf));
});

test("a stored message gets the current trace context, but no baggage, and keeps its own headers", async () => {
  const span = tracer.startSpan("request");
  const consumer = billing(() => Promise.reject(new Postpone(3_600_000)));
  const own = [{ traceparent: traceparent(tracer.startSpan("send")) }, { TraceParent: "malformed" }, { large: "x".repeat(2 ** 20 - 20) }];
  const baggage = propagation.setBaggage(context.active(), propagation.createBaggage({ user: { value: "secret" } }));
  await context.with(trace.setSpan(baggage, span), async () => {
    await consumer.put({ id: "put", headers: Object.freeze({ a: "b" }) });
    await consumer.process({ id: "process" });
    for (const [id, headers] of own.entries()) await consumer.put({ id, headers });
  });
  await consumer.put({ id: "untraced" });
  assert.deepEqual(await storedHeaders(), [{ a: "b", traceparent: traceparent(span) }, { traceparent: traceparent(span) }, ...own, null]);
  assert.deepEqual(spans().map((it) => [it.attributes["inbox.outcome"], it.status.code]), [["postponed", SpanStatusCode.UNSET]]);
});

test("redeliveries of a message without an id stay one dead letter", async () => {
  for (const name of ["first", "second"]) await within(tracer.startSpan(name), () => billing(book).put({ id: null }));
  assert.deepEqual(await storedHeaders(), [null]);
});

test("each message of a batch has its span, and a run that is rolled back is not counted", async (t) => {
  t.mock.method(performance, "now", () => 0); // a slow handler would end the batch
  const runs = new Map<unknown, Message["id"]>();
  const consumer = () => billing(async (_, { id }) => {
    runs.set(idOf(trace.getActiveSpan()), id);
    assert.notEqual(id, "fails");
  }, { batchSize: 4 });
  await consumer().processBatch(["a", "b", "a", "c"].map((id) => ({ id })));
  await consumer().processBatch(["d", "fails", "e", "f"].map((id) => ({ id })));
  assert.deepEqual(spans().map((it) => `${it.attributes["messaging.message.id"]} ${it.attributes["inbox.outcome"]}`), [
    "a processed", "b processed", "a not_taken", "c processed",
    "d repeated", "fails repeated", "d processed", "fails retry", "e processed", "f processed",
  ]);
  assert.deepEqual(spans().map((it) => runs.get(idOf(it))), ["a", "b", undefined, "c", "d", "fails", "d", "fails", "e", "f"]);
  assert.deepEqual(await counts(), { processed: 6, not_taken: 1, retry: 1 });
});

test("a list has one span, which links to its messages' traces, and the metrics count each message once", async () => {
  const [caller, ...producers] = ["poll", "send", "send"].map((it) => tracer.startSpan(it));
  const [first, second] = producers.map((it) => ({ traceparent: traceparent(it) }));
  const current: unknown[] = [];
  const consumer = billing(bulk(async (_, messages) => {
    current.push(idOf(trace.getActiveSpan()));
    assert(messages.every((it) => it.id !== "fails"));
  }));
  await within(caller, () => consumer.processBatch([{ id: "a", headers: first }, { id: "a" }, { id: "b", headers: second }]));
  await consumer.processBatch([{ id: "c" }, { id: "fails" }]);

  const [list] = spans();
  assert.deepEqual(list.attributes, { ...COMMON, "messaging.batch.message_count": 3, "inbox.outcome": "processed" });
  assert.deepEqual([list.parentSpanContext?.spanId, list.links.map((it) => it.context.spanId)], [idOf(caller), producers.map(idOf)]);
  assert.deepEqual(spans().map((it) => it.attributes["inbox.outcome"]), ["processed", "repeated", "processed", "retry"]);
  assert.deepEqual(current, spans().map(idOf));
  const { "messaging.client.consumed.messages": counter, "messaging.process.duration": histogram } = await collect();
  assert.deepEqual(counter.dataPoints.map((it) => `${it.value} ${it.attributes["inbox.outcome"]}`), ["3 processed", "1 not_taken", "1 retry"]);
  assert.deepEqual(histogram.dataPoints.map((it) => (it.value as Histogram).count), [3, 1, 1]);
});

test("a call that rejects has the outcome error", async () => {
  await assert.rejects(new Consumer(pool, "billing", book, { schema: "missing" }).process({ id: "m" }));
  assert.deepEqual([spans().map((it) => it.attributes["error.type"]), await counts()], [["DatabaseError"], { error: 1 }]);
});

test("an error in telemetry does not affect a message", async (t) => {
  const fail = (): never => assert.fail("broken");
  const required = createRequire(import.meta.url)("@opentelemetry/api"); // the package's copy is not that of `import`
  const faults = [
    () => t.mock.method(spanProcessor, "onStart", fail),
    () => t.mock.method(spanProcessor, "onEnd", fail),
    () => t.mock.method(required.propagation, "extract", fail),
    () => t.mock.method(required.metrics, "getMeterProvider", fail),
  ];
  const request = tracer.startSpan("request");
  for (const [id, fault] of faults.entries()) {
    const { mock } = fault();
    assert.equal(await within(request, () => billing(book).process({ id })), "processed");
    assert.notEqual(mock.callCount(), 0);
    mock.restore();
  }
});
