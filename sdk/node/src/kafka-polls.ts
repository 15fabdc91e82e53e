// Turns the records of a poll into messages, and repeats them until the inbox has them all.

import type { Message as KafkaRecord } from "@platformatic/kafka" with { "resolution-mode": "import" };
import { internalsOf, type Consumer } from "./consumer.js";
import { decisionOf, Permanent, Postpone } from "./decisions.js";
import { classOf, framesOf, isBadContent, kindOf, wrongType } from "./errors.js";
import { adviceFor } from "./kafka-advice.js";
import { warn } from "./log.js";
import { checkedMessage, copyOf, type Delivery, type Message } from "./message.js";
import type { Settings } from "./policy.js";
import { MIN_DELAY_MS } from "./processor.js";
import { pause, unlessAborted } from "./signals.js";
import { after, clearTimeout } from "./time.js";

type Identity = Pick<Delivery, "id" | "context" | "type" | "position">;

/**
 * Returns the message with another id, context, type or position, as in `{ ...message, id }`. Permanent, or a parser's
 * complaint such as a SyntaxError, makes the record a dead letter. Any other error repeats it. While one call outlives
 * the lease, isAlive() is false.
 */
export type Identify = (message: Message) => Identity | PromiseLike<Identity>;

const REPEAT_MS = 1000;

export class Polls {
  readonly #consumer: Consumer;
  readonly #settings: Settings;
  readonly #identify: Identify | undefined;
  readonly #cancelled = new AbortController();
  readonly #loggedClasses = new Set<string>();
  #isProcessing = false;
  /** Fires when the running call of `identify` outlives the lease. */
  #watch: NodeJS.Timeout | undefined;

  constructor(consumer: Consumer, settings: Settings, identify: Identify | undefined) {
    this.#consumer = consumer;
    this.#settings = settings;
    this.#identify = identify;
  }

  /** Returns whether the records may be acknowledged. After `stop`, it goes on until the first error, or until cancel(). */
  async deliver(records: KafkaRecord[], stop: AbortSignal): Promise<boolean> {
    return (await unlessAborted(this.#cancelled.signal, this.#deliver(records, stop))) ?? false;
  }

  /** Gives the running poll up. Its messages use no attempt. */
  cancel(): void {
    this.#cancelled.abort();
    this.#endWatch();
    if (this.#isProcessing) internalsOf(this.#consumer).cancelCalls();
  }

  async #deliver(records: KafkaRecord[], stop: AbortSignal): Promise<boolean> {
    const identify = this.#identify;
    const messages: Delivery[] = [];
    for (const record of records) {
      const place = placeOf(record);
      const read = messageOf(record, place);
      const message = identify
        ? await this.#repeat(`identify for the record ${place}`, stop, () => this.#identified(read, place, identify), this.#newFrames)
        : this.#warnWithoutId(read, place);
      if (message === undefined) return false;
      messages.push(message);
    }
    return (await this.#repeat("the records", stop, () => this.#process(messages), adviceFor)) !== undefined;
  }

  /** Rejects unless the record's content is at fault. */
  async #identified(read: Delivery, place: string, identify: Identify): Promise<Delivery> {
    const message = checkedMessage(read, false);
    let result: Identity;
    this.#beginWatch(place);
    try {
      result = await identify(copyOf(message));
      if (typeof result === "object" && result !== null) {
        const { id, context, type, position } = result;
        return this.#warnWithoutId(checkedMessage({ ...message, id, context, type, position }, false), place);
      }
    } catch (error) {
      const decision = decisionOf(error);
      if (decision ? !(decision instanceof Permanent) : !isBadContent(error)) throw error;
      warn(this.#settings, `identify has refused the record ${place} with ${classOf(error)}${this.#newFrames(error)}`);
      // The inbox recognizes a message without an id by its content and headers, and the error's text may vary.
      const { payload, messageKey, headers } = message;
      return { id: null, payload, messageKey, headers: { ...headers, identity_error: classOf(error) } };
    } finally {
      this.#endWatch();
    }
    throw wrongType("the result of identify", "a message", result); // a missing `return` must not dead-letter a whole topic
  }

  /** A bug in `identify` fails for each record, so each class of error gets only one stack. */
  readonly #newFrames = (error: unknown): string => {
    if (this.#loggedClasses.has(classOf(error))) return "";
    this.#loggedClasses.add(classOf(error));
    return framesOf(error);
  };

  #warnWithoutId(message: Delivery, place: string): Delivery {
    if (!Object(message.id).length) warn(this.#settings, `the record ${place} has no id: check its header \`id\`, or identify`);
    return message;
  }

  /** It only reports, and cancels nothing. */
  #beginWatch(place: string): void {
    this.#watch = after(this.#settings.leaseMs, () => {
      internalsOf(this.#consumer).stalled.add(this);
      warn(this.#settings, `identify for the record ${place} has outlived the lease, and all records wait for it`);
    });
  }

  #endWatch(): void {
    clearTimeout(this.#watch);
    internalsOf(this.#consumer).stalled.delete(this);
  }

  async #process(messages: Delivery[]): Promise<true> {
    this.#isProcessing = true;
    await this.#consumer.processBatch(messages).finally(() => (this.#isProcessing = false));
    return true;
  }

  /** Returns nothing if it has given up. The log leaves out the error's text, which can quote the payload. */
  async #repeat<T>(subject: string, stop: AbortSignal, attempt: () => Promise<T>, detail: (error: unknown) => string): Promise<T | undefined> {
    while (!this.#cancelled.signal.aborted) {
      try {
        return await attempt();
      } catch (error) {
        warn(this.#settings, `${subject} will be repeated after ${kindOf(error)}${detail(error)}`);
        const decision = decisionOf(error);
        await pause(decision instanceof Postpone ? Math.max(decision.delayMs, MIN_DELAY_MS) : REPEAT_MS, stop);
        if (stop.aborted) break;
      }
    }
    return undefined;
  }
}

const placeOf = ({ topic, partition, offset }: KafkaRecord): string => `${topic}-${partition}@${offset}`;

/** Of two headers with one name, the last counts. Without an id, the message becomes a dead letter. */
function messageOf(record: KafkaRecord, place: string): Delivery {
  const { key, value, topic, headerEntries } = record;
  const headers: Record<string, Buffer | string> = Object.fromEntries([...headerEntries, ["kafka_record", place]]);
  return { id: headers.id ?? null, context: key?.length ? key : null, type: topic, payload: value, messageKey: key, headers };
}
