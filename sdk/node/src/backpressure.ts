import type { Settings } from "./policy.js";
import { Bell, now } from "./time.js";

const CREDITS_PER_MESSAGE = 2;
const WAIT_MS = 100;
const MAX_WAIT_MS = 1000;

/**
 * Lets the broker's reader store messages more slowly than busy workers drain them (W31). A stored message costs several
 * times as much as one that runs directly, so a reader at full speed would keep every context's line from closing.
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
    // Concurrent tasks and lists store so fast that one wait for a whole call would let them outrun the workers (W42).
    this.#messagesPerWait = concurrency > 1 || isBulk ? MAX_WAIT_MS / WAIT_MS : Infinity;
    // A list takes longer than a message, but then finishes hundreds at once.
    this.#longestGapMs = isBulk ? MAX_WAIT_MS : WAIT_MS;
  }

  /** The workers call it when they have finished messages, and with 0 when they may have become idle. */
  report(finished: number): void {
    this.#credits = Math.min(this.#credits + finished, this.#maxCredits);
    if (finished > 0) this.#finishedAt = now();
    this.#changed.ring();
  }

  async yield(notTaken: number): Promise<void> {
    for (let left = notTaken; left > 0; left -= this.#messagesPerWait) await this.#wait(Math.min(left, this.#messagesPerWait));
  }

  async #wait(notTaken: number): Promise<void> {
    if (now() - this.#finishedAt > this.#longestGapMs) return; // waiting does not help slow handlers
    const end = now() + Math.min(notTaken * WAIT_MS, MAX_WAIT_MS);
    for (let owed = notTaken * CREDITS_PER_MESSAGE; this.#isBusy(); await this.#changed.wait(end - now())) {
      const paid = Math.min(owed, this.#credits);
      this.#credits -= paid;
      owed -= paid;
      if (owed === 0 || now() >= end) return;
    }
  }
}
