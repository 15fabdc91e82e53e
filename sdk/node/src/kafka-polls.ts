// Turns the records of a poll into messages, and repeats them until the inbox has them all.

import type { Message as KafkaRecord } from "@platformatic/kafka" with { "resolution-mode": "import" };
import { internalsOf, type Consumer } from "./consumer.js";
import { decisionOf, Permanent, Postpone } from "./decisions.js";
import { classOf, isBadContent, kindOf, wrongType } from "./errors.js";
import { warn } from "./log.js";
import { checkedMessage, copyOf, type Delivery, type Message } from "./message.js";
import type { Settings } from "./policy.js";
import { MIN_DELAY_MS } from "./processor.js";
import { pause, unlessAborted } from "./signals.js";

type Identity = Pick<Delivery, "id" | "context" | "type" | "position">;

/**
 * Returns the message with another id, context, type or position, as in `{ ...message, id }`. Permanent, or a parser's
 * complaint such as a SyntaxError, makes the record a dead letter. Any other error repeats it.
 */
export type Identify = (message: Message) => Identity | PromiseLike<Identity>;

const REPEAT_MS = 1000;

export class Polls {
  readonly #consumer: Consumer;
  readonly #settings: Settings;
  readonly #identify: Identify | undefined;
  readonly #cancelled = new AbortController();
  #isProcessing = false;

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
    if (this.#isProcessing) internalsOf(this.#consumer).cancelCalls();
  }

  async #deliver(records: KafkaRecord[], stop: AbortSignal): Promise<boolean> {
    const identify = this.#identify;
    const messages: Delivery[] = [];
    for (const record of records) {
      const read = messageOf(record);
      const message = identify ? await this.#repeat(`the record ${placeOf(record)}`, stop, () => identified(read, identify)) : read;
      if (message === undefined) return false;
      messages.push(message);
    }
    return (await this.#repeat("the records", stop, () => this.#process(messages))) !== undefined;
  }

  async #process(messages: Delivery[]): Promise<true> {
    this.#isProcessing = true;
    await this.#consumer.processBatch(messages).finally(() => (this.#isProcessing = false));
    return true;
  }

  /** Returns nothing if it has given up. The log leaves out the error's text, which can quote the payload. */
  async #repeat<T>(subject: string, stop: AbortSignal, attempt: () => Promise<T>): Promise<T | undefined> {
    while (!this.#cancelled.signal.aborted) {
      try {
        return await attempt();
      } catch (error) {
        warn(this.#settings, `${subject} will be repeated after ${kindOf(error)}`);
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
function messageOf(record: KafkaRecord): Delivery {
  const { key, value, topic, headerEntries } = record;
  const headers: Record<string, Buffer | string> = Object.fromEntries([...headerEntries, ["kafka_record", placeOf(record)]]);
  return { id: headers.id ?? null, context: key?.length ? key : null, type: topic, payload: value, messageKey: key, headers };
}

/** Rejects unless the record's content is at fault. */
async function identified(read: Delivery, identify: Identify): Promise<Delivery> {
  const message = checkedMessage(read, false);
  let result: Identity;
  try {
    result = await identify(copyOf(message));
    if (typeof result === "object" && result !== null) {
      const { id, context, type, position } = result;
      return checkedMessage({ ...message, id, context, type, position }, false);
    }
  } catch (error) {
    const decision = decisionOf(error);
    if (decision ? !(decision instanceof Permanent) : !isBadContent(error)) throw error;
    // The inbox recognizes a message without an id by its content and headers, and the error's text may vary.
    const { payload, messageKey, headers } = message;
    return { id: null, payload, messageKey, headers: { ...headers, identity_error: classOf(error) } };
  }
  throw wrongType("the result of identify", "a message", result); // a missing `return` must not dead-letter a whole topic
}
