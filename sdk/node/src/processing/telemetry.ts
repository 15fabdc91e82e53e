// Spans and metrics, by OpenTelemetry's conventions for messaging, if the application has its API.

import type * as Api from "@opentelemetry/api";
import { classOf } from "../inbox/errors.js";
import { now } from "../inbox/time.js";

const SCOPE = "sequential_inbox";
const BUCKETS = [0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10];

let loaded: typeof Api | undefined;
try {
  // A bundler accepts a missing module only if the require() stands directly in a `try`.
  loaded = require("@opentelemetry/api");
} catch {
  loaded = undefined;
}

/** An error in telemetry never affects a message. */
function withApi<T>(use: (api: typeof Api) => T): T | undefined {
  try {
    return loaded && use(loaded);
  } catch {
    return undefined;
  }
}

/**
 * Returns the headers, such as `traceparent`, that link a stored message to the current span. Returns none if the
 * message's own headers already name a span. Baggage is left out.
 */
export function traceHeaders(headers: object): Record<string, string> {
  const added = withApi((api) => {
    const current = api.trace.getSpanContext(api.context.active());
    const carrier: Record<string, string> = {};
    if (!current || !api.isSpanContextValid(current) || spanContextIn(api, headers)) return carrier;
    api.propagation.inject(api.trace.setSpanContext(api.ROOT_CONTEXT, current), carrier);
    return Object.keys(headers).some((name) => Object.hasOwn(carrier, name.toLowerCase())) ? {} : carrier;
  });
  return added ?? {};
}

/**
 * Runs the workers without a current span. They outlive the span in which they were started, and their messages do not
 * belong to it.
 */
export function outsideOfTraces<T>(work: () => T): T {
  return loaded ? loaded.context.with(loaded.ROOT_CONTEXT, work) : work();
}

function attributesOf(consumer: string): Record<string, string> {
  return {
    "messaging.system": SCOPE,
    "messaging.operation.name": "process",
    "messaging.operation.type": "process",
    "messaging.destination.name": consumer,
  };
}

/** Counts records that `identify` has ignored. They are no attempts, so they have neither a span nor a duration. */
export function countIgnored(consumer: string, count: number): void {
  const attributes = { ...attributesOf(consumer), "inbox.outcome": "ignored" };
  withApi((api) => instrumentsOf(api.metrics.getMeterProvider()).consumed.add(count, attributes));
}

/** Counts the outcome `error` for a message that waits, because the database has refused what must come before it. */
export function countRefusal(consumer: string, message: Traced, error: unknown): void {
  const span = new Span(consumer, message);
  span.fail(error);
  span.end("error");
}

interface Traced {
  id: string | null;
  headers?: object | null;
}

/** The span and the metrics of one attempt at a message or a list. No content, and no error's text, leaves the process. */
export class Span {
  readonly #start = now();
  readonly #attributes: Record<string, string>;
  #span: Api.Span | undefined;
  #context: Api.Context | undefined;

  constructor(consumer: string, subject: Traced | Traced[]) {
    this.#attributes = attributesOf(consumer);
    withApi((api) => {
      const { parent, attributes, links } = Array.isArray(subject) ? startOfList(api, subject) : startOfMessage(api, subject);
      const options = { kind: api.SpanKind.CONSUMER, attributes: { ...this.#attributes, ...attributes }, links };
      this.#span = api.trace.getTracer(SCOPE).startSpan(`process ${consumer}`, options, parent);
      this.#context = api.trace.setSpan(parent, this.#span);
    });
  }

  /** Makes the span current. */
  run<T>(work: () => T): T {
    return loaded && this.#context ? loaded.context.with(this.#context, work) : work();
  }

  fail(error: unknown): void {
    withApi((api) => {
      this.#attributes["error.type"] = classOf(error);
      this.#span?.setStatus({ code: api.SpanStatusCode.ERROR });
    });
  }

  /**
   * Ends the span, and counts each message by its own outcome. `repeated` means that a batch or list was rolled back.
   * Its messages run again, and are counted then.
   */
  end(outcome: string, ofMessages: string[] = [outcome]): void {
    const seconds = (now() - this.#start) / 1000;
    this.#attributes["inbox.outcome"] = outcome;
    withApi(() => this.#span?.setAttributes(this.#attributes).end());
    if (outcome === "repeated") return;
    withApi((api) => {
      const { consumed, duration } = instrumentsOf(api.metrics.getMeterProvider());
      for (const it of ofMessages) {
        const attributes = { ...this.#attributes, "inbox.outcome": it };
        consumed.add(1, attributes, this.#context);
        duration.record(seconds, attributes, this.#context);
      }
    });
  }
}

type Start = Pick<Api.SpanOptions, "attributes" | "links"> & { parent: Api.Context };

function startOfMessage(api: typeof Api, { id, headers }: Traced): Start {
  return { parent: parentOf(api, headers ?? {}), attributes: { "messaging.message.id": id ?? undefined } };
}

/** A span has only one parent, so a list links to the traces of its messages instead. */
function startOfList(api: typeof Api, messages: Traced[]): Start {
  const links = messages.flatMap((it) => spanContextIn(api, it.headers ?? {}) ?? []).map((context) => ({ context }));
  return { parent: api.context.active(), attributes: { "messaging.batch.message_count": messages.length }, links };
}

/**
 * The parent is the producer's span, which the headers name. But if the current span is in the same trace, as with an
 * instrumented Kafka client, that one is the closer parent.
 */
function parentOf(api: typeof Api, headers: object): Api.Context {
  const [active, named] = [api.context.active(), spanContextIn(api, headers)];
  return !named || named.traceId === api.trace.getSpanContext(active)?.traceId ? active : api.propagation.extract(active, headers);
}

function spanContextIn(api: typeof Api, headers: object): Api.SpanContext | undefined {
  return api.trace.getSpanContext(api.propagation.extract(api.ROOT_CONTEXT, headers));
}

/**
 * The instruments are cached for each provider, because the application can register its own after the first message.
 */
const instruments = new WeakMap<Api.MeterProvider, { consumed: Api.Counter; duration: Api.Histogram }>();

function instrumentsOf(provider: Api.MeterProvider): { consumed: Api.Counter; duration: Api.Histogram } {
  return instruments.getOrInsertComputed(provider, () => {
    const meter = provider.getMeter(SCOPE);
    return {
      consumed: meter.createCounter("messaging.client.consumed.messages", { unit: "{message}" }),
      duration: meter.createHistogram("messaging.process.duration", { unit: "s", advice: { explicitBucketBoundaries: BUCKETS } }),
    };
  });
}
