// Turns Kafka's records into messages, with the application's `identify` if it has one.

import { AsyncResource } from "node:async_hooks";
import type { Message as KafkaRecord } from "@platformatic/kafka" with { "resolution-mode": "import" };
import { decisionOf, Permanent } from "../inbox/decisions.js";
import { classOf, framesOf, isBadContent, textWithCauses, wrongType } from "../inbox/errors.js";
import { warn } from "../inbox/log.js";
import { checkedMessage, copyOf, type Delivery, type Message } from "../inbox/message.js";
import { escapeNonAscii, textOf } from "../inbox/text.js";
import { after, clearTimeout } from "../inbox/time.js";
import type { Settings } from "../processing/policy.js";
import { Ignore } from "./ignore.js";
import { keepOptionalContext } from "./optional-context.js";

const MAX_ERROR_TEXT = 2000;

type Identity = Pick<Delivery, "id" | "context" | "type" | "position">;

/**
 * Returns the message with another id, context, type or position, as in `{ ...message, id }`. If it throws Ignore, the
 * record is acknowledged without reaching the inbox. If it throws Permanent, or a parser's error such as a SyntaxError,
 * the record becomes a dead letter. After any other error, it is called again, and later records wait. While one call
 * outlives the lease, isAlive() is false.
 */
export type Identify = (message: Message) => Identity | PromiseLike<Identity>;

export class Messages {
  readonly #identify: Identify | undefined;
  readonly #settings: Settings;
  readonly #stalled: Set<object>;
  readonly #loggedClasses = new Set<string>();
  /** Fires when the running call of `identify` outlives the lease. */
  #watch: NodeJS.Timeout | undefined;

  /** While a call of `identify` outlives the lease, this object is in `stalled`. */
  constructor(identify: Identify | undefined, settings: Settings, stalled: Set<object>) {
    this.#identify = identify;
    this.#settings = settings;
    this.#stalled = stalled;
  }

  /**
   * Rejects if `identify` fails and may succeed later. If the record's content is at fault, its message has no id. An
   * ignored record has null as its message.
   */
  of(record: KafkaRecord): Delivery | Promise<Delivery | null> {
    const place = placeOf(record);
    const read = messageOf(record, place);
    return this.#identify ? this.#identified(read, place, this.#identify) : this.#warnWithoutId(read, place);
  }

  /** Returns an error's stack for the log, but only once for each class, because a bug in `identify` fails for every record. */
  newFrames(error: unknown): string {
    if (this.#loggedClasses.has(classOf(error))) return "";
    this.#loggedClasses.add(classOf(error));
    return framesOf(error);
  }

  endWatch(): void {
    clearTimeout(this.#watch);
    this.#stalled.delete(this);
  }

  async #identified(read: Delivery, place: string, identify: Identify): Promise<Delivery | null> {
    const message = checkedMessage(read, false);
    let result: Identity;
    this.#beginWatch(place);
    try {
      // What it enters in an AsyncLocalStorage must not reach the handlers of other records.
      result = await new AsyncResource("InboxIdentify").runInAsyncScope(identify, undefined, copyOf(message));
      if (typeof result === "object" && result !== null && !(result instanceof Ignore)) {
        const { id, context, type, position } = result;
        const changed = checkedMessage({ ...message, id, context, type, position }, false);
        return this.#warnWithoutId(keepOptionalContext(changed, result), place);
      }
    } catch (error) {
      if (error instanceof Ignore) return null;
      const decision = decisionOf(error);
      if (decision ? !(decision instanceof Permanent) : !isBadContent(error)) throw error;
      warn(this.#settings, `identify has refused the record ${place} with ${classOf(error)}${this.newFrames(error)}`);
      return unidentified(message, error);
    } finally {
      this.endWatch();
    }
    throw wrongType("the result of identify", "a message", result); // a missing `return` or `throw` must not dead-letter a whole topic
  }

  #warnWithoutId(message: Delivery, place: string): Delivery {
    if (!Object(message.id).length) warn(this.#settings, `the record ${place} has no id: check its header \`id\`, or identify`);
    return message;
  }

  /** A call that outlives the lease is only reported, and not cancelled. */
  #beginWatch(place: string): void {
    this.#watch = after(this.#settings.leaseMs, () => {
      this.#stalled.add(this);
      warn(this.#settings, `identify for the record ${place} has outlived the lease, and all records wait for it`);
    });
  }
}

/**
 * Returns the message of a record that `identify` has refused. After a parser's error it keeps its context, so that its
 * key waits for the dead letter. With Permanent, the application has given the record up, and its key goes on.
 */
function unidentified({ context, type, payload, messageKey, headers: given }: Message, error: unknown): Delivery {
  // The inbox recognizes a redelivery without an id by its content and headers. It leaves the error's text out of that,
  // because the text may vary, and stores it as the last error.
  const text = escapeNonAscii(textWithCauses(error).slice(0, MAX_ERROR_TEXT)).slice(0, MAX_ERROR_TEXT);
  const headers = { ...given, identity_error: classOf(error), identity_error_text: text };
  const message = { id: null, payload, messageKey, headers };
  return decisionOf(error) ? message : { ...message, context, type };
}

/** In milliseconds since 1970. Kafka has -1 for a record without a timestamp. */
export const timestampOf = ({ timestamp }: KafkaRecord): string | undefined => (timestamp >= 0n ? String(timestamp) : undefined);

export const placeOf = ({ topic, partition, offset }: Pick<KafkaRecord, "topic" | "partition" | "offset">): string => `${topic}-${partition}@${offset}`;

/**
 * Of two headers with one name, the last counts. Without an id, the message becomes a dead letter.
 *
 * The record's bytes are copied, because they are views of the broker's whole response. One message that waits would
 * otherwise keep the payloads of all its finished neighbours in memory.
 */
function messageOf(record: KafkaRecord, place: string): Delivery {
  const [key, payload] = [record.key, record.value].map((it) => it && Buffer.from(it));
  const entries = record.headerEntries.map(([name, value]) => [name, value && textOf(value)]);
  const headers: Record<string, string | undefined> = Object.fromEntries([...entries, ["kafka_record", place]]);
  const timestamp = timestampOf(record);
  if (timestamp === undefined) delete headers.kafka_timestamp;
  else headers.kafka_timestamp = timestamp;
  return { id: headers.id ?? null, context: key?.length ? key : null, type: record.topic, payload, messageKey: key, headers };
}
