// Passes the records of each poll to the inbox, and finishes their tickets when the inbox has them (K1).
//
// With `concurrency`, a Dispatcher runs them while the loop reads on. Otherwise each poll goes to processBatch(), and
// is repeated until the inbox has all its messages.

import { internalsOf, type Consumer } from "./consumer.js";
import { decisionOf, Postpone } from "./decisions.js";
import { Dispatcher, REPEAT_MS } from "./dispatcher.js";
import { kindOf, notedRecord } from "./errors.js";
import { adviceFor } from "./kafka-advice.js";
import type { Fetched } from "./kafka-buffer.js";
import { Messages, placeOf, type Identify } from "./kafka-messages.js";
import type { Offsets, Ticket } from "./kafka-offsets.js";
import { warn } from "./log.js";
import type { Delivery } from "./message.js";
import type { Settings } from "./policy.js";
import { MIN_DELAY_MS } from "./processor.js";
import { pause, unlessAborted } from "./signals.js";

export class Polls {
  readonly offsets: Offsets;
  readonly #consumer: Consumer;
  readonly #settings: Settings;
  readonly #messages: Messages;
  readonly #dispatcher: Dispatcher | undefined;
  readonly #cancelled = new AbortController();
  #isProcessing = false;

  /** After `halt`, no further message starts. */
  constructor(consumer: Consumer, identify: Identify | undefined, offsets: Offsets, halt: AbortSignal) {
    const internals = internalsOf(consumer);
    const { settings, stalled, overridesProcessBatch } = internals;
    this.offsets = offsets;
    this.#consumer = consumer;
    this.#settings = settings;
    this.#messages = new Messages(identify, settings, stalled);
    // Without concurrency, and at SERIALIZABLE, users rely on the order between keys too. An override of processBatch(),
    // as one that sets a tenant, must see every message.
    const readsOn = settings.concurrency > 1 && settings.isolation !== "serializable" && !overridesProcessBatch;
    this.#dispatcher = readsOn ? new Dispatcher(internals, offsets, halt, this.#warnOfRepeat) : undefined;
  }

  /** Runs the dispatcher, if there is one. Resolves after the halt or end(), when its running transactions have ended. */
  async run(): Promise<void> {
    await this.#dispatcher?.run();
  }

  /** Says that no further poll will come, and waits for the result of run(). */
  async end(running: Promise<void>): Promise<void> {
    this.#dispatcher?.end();
    await running;
  }

  /**
   * Once `giveUp` is aborted, nothing is repeated. Returns the records that were then not passed on, behind which the
   * caller must not go on.
   */
  async deliver(poll: Fetched[], giveUp: AbortSignal): Promise<Fetched[]> {
    return (await unlessAborted(this.#cancelled.signal, this.#deliver(poll, giveUp))) ?? [];
  }

  /** Resolves when the loop may read on, or when the signal is aborted. */
  async waitForRoom(signal: AbortSignal): Promise<void> {
    await this.#dispatcher?.waitForRoom(signal);
  }

  /** For the shutdown timeout. It gives up the running messages, which use no attempt. */
  cancel(): void {
    this.#cancelled.abort();
    this.#messages.endWatch();
    this.#dispatcher?.cancel();
    if (this.#isProcessing) internalsOf(this.#consumer).cancelCalls();
  }

  /** If `identify` fails, the records before that one go ahead. The later ones wait, because their keys are unknown. */
  async #deliver(poll: Fetched[], giveUp: AbortSignal): Promise<Fetched[]> {
    // Without a dispatcher, a poll that has begun still gets its first try.
    const endIdentifying = this.#dispatcher ? giveUp : this.#cancelled.signal;
    for (let rest = poll; ; ) {
      const { messages, delayMs } = await this.#identifyFirst(rest, endIdentifying);
      const tickets = rest.slice(0, messages.length).map((it) => it.ticket);
      if (endIdentifying.aborted || (messages.length > 0 && !(await this.#pass(messages, tickets, giveUp)))) return rest;
      rest = rest.slice(messages.length);
      if (delayMs !== undefined) await pause(delayMs, giveUp);
      if (rest.length === 0 || giveUp.aborted) return rest;
    }
  }

  /** Returns the messages up to the first record for which `identify` fails, and the delay before its next try. */
  async #identifyFirst(records: Fetched[], giveUp: AbortSignal): Promise<{ messages: Delivery[]; delayMs?: number }> {
    const messages: Delivery[] = [];
    for (const { record } of records) {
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

  /** Returns false if it has given up. */
  async #pass(messages: Delivery[], tickets: Ticket[], giveUp: AbortSignal): Promise<boolean> {
    if (this.#dispatcher) {
      this.#dispatcher.add(messages, tickets);
      return true;
    }
    do {
      try {
        await this.#processBatch(messages);
        this.offsets.finish(tickets);
        return true;
      } catch (error) {
        this.#warnOfRepeat(error);
        await pause(delayAfter(error), giveUp);
      }
    } while (!giveUp.aborted && !this.#cancelled.signal.aborted);
    return false;
  }

  async #processBatch(messages: Delivery[]): Promise<void> {
    this.#isProcessing = true;
    await this.#consumer.processBatch(messages).finally(() => (this.#isProcessing = false));
  }

  /** The log leaves out the error's text, which can quote the payload. */
  readonly #warnOfRepeat = (error: unknown): void => {
    const record = notedRecord(error) ? ` (at the record ${notedRecord(error)})` : "";
    warn(this.#settings, `the records will be repeated after ${kindOf(error)}${adviceFor(error)}${record}`);
  };
}

function delayAfter(error: unknown): number {
  const decision = decisionOf(error);
  return decision instanceof Postpone ? Math.max(decision.delayMs, MIN_DELAY_MS) : REPEAT_MS;
}
