import { Bell, now } from "../inbox/time.js";
import type { Settings } from "../processing/policy.js";

const CREDITS_PER_MESSAGE = 2;
export const WAIT_MS = 100;
const MAX_WAIT_MS = 1000;

/**
 * Slows the broker's loop down while the workers drain stored messages (W31).
 *
 * While a context has stored messages, its new ones are stored behind them, which costs several times as much as
 * running them directly. A loop at full speed would store faster than the workers drain, and the context would never
 * catch up. So the workers earn a credit for each message that they finish, and the loop pays two for each that it
 * stores.
 */
export class Backpressure {
  readonly #isBusy: () => boolean;
  readonly #maxCredits: number;
  readonly #messagesPerWait: number;
  readonly #longestGapMs: number;
  readonly #changed = new Bell();
  #credits = 0;
  #finishedAt = -Infinity;

  constructor(isBusy: () => boolean, { batchSize, concurrency, isBulk }: Settings) {
    this.#isBusy = isBusy;
    this.#maxCredits = Math.max(100, CREDITS_PER_MESSAGE * batchSize);
    // One wait lasts at most a second. With `concurrency` or a bulk handler, a call stores so many messages that it
    // would still outrun the workers, so it waits once for every 10 messages (W42).
    this.#messagesPerWait = concurrency > 1 || isBulk ? MAX_WAIT_MS / WAIT_MS : Infinity;
    // A bulk handler's workers report less often, but then hundreds of messages at once.
    this.#longestGapMs = isBulk ? MAX_WAIT_MS : WAIT_MS;
  }

  /** The workers call this with the number of messages that they have finished, and with 0 if they may be idle now. */
  report(finished: number): void {
    this.#credits = Math.min(this.#credits + finished, this.#maxCredits);
    if (finished > 0) this.#finishedAt = now();
    this.#changed.ring();
  }

  async yield(notTaken: number): Promise<void> {
    for (let left = notTaken; left > 0; left -= this.#messagesPerWait) await this.#wait(Math.min(left, this.#messagesPerWait));
  }

  async #wait(notTaken: number): Promise<void> {
    // The workers have finished nothing lately, so their handlers are slow, and waiting would not help them.
    if (now() - this.#finishedAt > this.#longestGapMs) return;
    const end = now() + Math.min(notTaken * WAIT_MS, MAX_WAIT_MS);
    for (let owed = notTaken * CREDITS_PER_MESSAGE; this.#isBusy(); await this.#changed.wait(end - now())) {
      const paid = Math.min(owed, this.#credits);
      this.#credits -= paid;
      owed -= paid;
      if (owed === 0 || now() >= end) return;
    }
  }
}
