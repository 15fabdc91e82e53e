// Limits how long process() and processBatch() wait for a permit (W42).
//
// A call waits as long as the calls with a permit succeed, because its turn is then coming. Otherwise the pool has
// *stalled*: the database does not answer, or each handler waits for a request that is itself in this queue. The call then
// goes on without a permit, so that it gets the free connection or the pool's own timeout.

import type { Pool } from "pg";
import { DEADLINE_MS } from "./deadlines.js";
import { warn } from "./log.js";
import { Permits } from "./permits.js";
import type { Settings } from "./policy.js";
import { now } from "./time.js";

/** How the calls with a permit of one pool have ended. */
class Progress {
  succeededAt = -Infinity;
  isFailing = false;
  hasWarned = false;
}

const progresses = new WeakMap<Pool, Progress>();
const NO_STOP = new AbortController().signal;

/** The turns of one call. */
export class Turns {
  readonly permits: Permits;
  readonly #progress: Progress;
  readonly #settings: Settings;
  readonly #graceMs: number;
  readonly #since = now();
  #isWithout = false;

  /** The call waits `graceMs` longer unless calls fail, because their handlers may only be slow. */
  constructor(pool: Pool, settings: Settings, graceMs = 0) {
    this.permits = Permits.ofCaller(pool);
    this.#progress = progresses.get(pool) ?? new Progress();
    progresses.set(pool, this.#progress);
    this.#settings = settings;
    this.#graceMs = graceMs;
  }

  /** Returns false if the pool has stalled, or at `stop`. */
  take(stop: AbortSignal): Promise<boolean> {
    // A failure can end the grace meanwhile.
    return this.permits.take(stop, () => Math.min(this.#msLeft, DEADLINE_MS));
  }

  /** For a call that has only one task. Like take(), it must be followed by permits.use(). */
  async takeOrGoWithout(): Promise<void> {
    this.#isWithout = !(await this.take(NO_STOP));
    if (!this.#isWithout) return;
    this.permits.overdraw();
    if (this.#progress.hasWarned) return;
    this.#progress.hasWarned = true;
    warn(this.#settings, "calls stop waiting for their turn on the pool, because none has succeeded for 10 seconds: "
      + "the database may be down, or the handlers may be waiting for such a call");
  }

  /** Notes how a transaction has ended. A success without a permit does not move the queue, and so does not count. */
  note(hasSucceeded: boolean): void {
    if (this.#isWithout || this.permits === Permits.unlimited) return;
    this.#progress.isFailing = !hasSucceeded;
    if (hasSucceeded) Object.assign(this.#progress, { succeededAt: now(), hasWarned: false });
  }

  /** Runs a call that needs only one turn. */
  async run<T>(work: () => Promise<T>): Promise<T> {
    await this.takeOrGoWithout();
    let hasSucceeded = false;
    try {
      const result = await this.permits.use(work);
      hasSucceeded = true;
      return result;
    } finally {
      this.note(hasSucceeded);
    }
  }

  get #msLeft(): number {
    const { succeededAt, isFailing } = this.#progress;
    return Math.max(this.#since, succeededAt) + DEADLINE_MS + (isFailing ? 0 : this.#graceMs) - now();
  }
}
