// Passes the records of each poll to the inbox, and says when they may be acknowledged (K1).
//
// With `concurrency`, a Dispatcher runs them while the loop reads on. Otherwise each poll goes to processBatch(), and
// is repeated until the inbox has all its messages.

import type { Message as KafkaRecord } from "@platformatic/kafka" with { "resolution-mode": "import" };
import { internalsOf, type Consumer } from "./consumer.js";
import { decisionOf, Postpone } from "./decisions.js";
import { Dispatcher, REPEAT_MS, type Receipt } from "./dispatcher.js";
import { kindOf } from "./errors.js";
import { adviceFor } from "./kafka-advice.js";
import { Messages, placeOf, type Identify } from "./kafka-messages.js";
import { warn } from "./log.js";
import type { Delivery } from "./message.js";
import type { Settings } from "./policy.js";
import { MIN_DELAY_MS } from "./processor.js";
import { pause, unlessAborted } from "./signals.js";

type ReceiptFor = (records: KafkaRecord[]) => Receipt;

export class Polls {
  readonly #consumer: Consumer;
  readonly #settings: Settings;
  readonly #messages: Messages;
  readonly #dispatcher: Dispatcher | undefined;
  readonly #cancelled = new AbortController();
  #isProcessing = false;

  constructor(consumer: Consumer, identify: Identify | undefined, stop: AbortSignal) {
    const internals = internalsOf(consumer);
    const { settings, stalled, overridesProcessBatch } = internals;
    this.#consumer = consumer;
    this.#settings = settings;
    this.#messages = new Messages(identify, settings, stalled);
    // Without concurrency, and at SERIALIZABLE, users rely on the order between keys too. An override of processBatch(),
    // as one that sets a tenant, must see every message.
    const readsOn = settings.concurrency > 1 && settings.isolation !== "serializable" && !overridesProcessBatch;
    this.#dispatcher = readsOn ? new Dispatcher(internals, stop, this.#warnOfRepeat) : undefined;
  }

  /** Runs the dispatcher, if there is one. Resolves after the stop, when its running transactions have ended. */
  async run(): Promise<void> {
    await this.#dispatcher?.run();
  }

  /**
   * Resolves when the loop may read the next poll. A receipt is called when the inbox has its records, and those of all
   * earlier receipts. Once `interrupted` is aborted, nothing is repeated, so the caller must not go on behind this poll.
   */
  async deliver(records: KafkaRecord[], receiptFor: ReceiptFor, interrupted: AbortSignal): Promise<void> {
    await unlessAborted(this.#cancelled.signal, this.#deliver(records, receiptFor, interrupted));
  }

  /** For the shutdown timeout. It gives up the running messages, which use no attempt. */
  cancel(): void {
    this.#cancelled.abort();
    this.#messages.endWatch();
    this.#dispatcher?.cancel();
    if (this.#isProcessing) internalsOf(this.#consumer).cancelCalls();
  }

  /** If `identify` fails, the records before that one go ahead. The later ones wait, because their keys are unknown. */
  async #deliver(records: KafkaRecord[], receiptFor: ReceiptFor, interrupted: AbortSignal): Promise<void> {
    // Without a dispatcher, a poll that has begun still finishes.
    const giveUp = this.#dispatcher ? interrupted : this.#cancelled.signal;
    for (let rest = records; ; ) {
      const { messages, delayMs } = await this.#identifyFirst(rest, giveUp);
      if (giveUp.aborted) return;
      if (messages.length > 0) await this.#pass(messages, receiptFor(rest.slice(0, messages.length)), interrupted);
      if (delayMs === undefined) return;
      await pause(delayMs, interrupted);
      if (interrupted.aborted) return;
      rest = rest.slice(messages.length);
    }
  }

  /** Returns the messages up to the first record for which `identify` fails, and the delay before its next try. */
  async #identifyFirst(records: KafkaRecord[], giveUp: AbortSignal): Promise<{ messages: Delivery[]; delayMs?: number }> {
    const messages: Delivery[] = [];
    for (const record of records) {
      if (giveUp.aborted) break;
      try {
        messages.push(await this.#messages.of(record));
      } catch (error) {
        const frames = this.#messages.newFrames(error);
        warn(this.#settings, `identify for the record ${placeOf(record)} will be repeated after ${kindOf(error)}${frames}`);
        return { messages, delayMs: delayAfter(error) };
      }
    }
    return { messages };
  }

  async #pass(messages: Delivery[], receipt: Receipt, interrupted: AbortSignal): Promise<void> {
    if (this.#dispatcher) {
      this.#dispatcher.addPoll(messages, receipt);
      return this.#dispatcher.waitForRoom(interrupted);
    }
    do {
      try {
        await this.#processBatch(messages);
        return receipt();
      } catch (error) {
        this.#warnOfRepeat(error);
        await pause(delayAfter(error), interrupted);
      }
    } while (!interrupted.aborted && !this.#cancelled.signal.aborted);
  }

  async #processBatch(messages: Delivery[]): Promise<void> {
    this.#isProcessing = true;
    await this.#consumer.processBatch(messages).finally(() => (this.#isProcessing = false));
  }

  /** The log leaves out the error's text, which can quote the payload. */
  readonly #warnOfRepeat = (error: unknown): void => {
    warn(this.#settings, `the records will be repeated after ${kindOf(error)}${adviceFor(error)}`);
  };
}

function delayAfter(error: unknown): number {
  const decision = decisionOf(error);
  return decision instanceof Postpone ? Math.max(decision.delayMs, MIN_DELAY_MS) : REPEAT_MS;
}
