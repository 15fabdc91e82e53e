// Limits how long process() and processBatch() wait for a permit (W42).
//
// A call waits as long as the calls with a permit succeed, because its turn is then coming. After 10 seconds without
// a success, the pool has *stalled*, and the first of these rows applies:
//
// | if | the call |
// |---|---|
// | Its consumer has no permit, so the handlers may be waiting for this very call. | goes on without one |
// | A call with a permit has met an outage meanwhile. | fails too |
// | The stall has lasted for the longest lease among it and the running calls. | fails |
//
// Only one call at a time goes on without a permit, and it counts as a holder: the pool has only one free connection.

import type { Pool } from "pg";
import { DEADLINE_MS } from "./deadlines.js";
import { warn } from "./log.js";
import { Permits } from "./permits.js";
import type { Settings } from "./policy.js";
import type { Outcome } from "./processor.js";
import { now } from "./time.js";
import { isLoss, isOutage } from "./transaction.js";

/** How often a call looks at a stalled pool. */
const LOOK_MS = 1000;
const NO_STOP = new AbortController().signal;

/** What the calls of one pool are doing. */
class Progress {
  /** The consumer of each turn. */
  readonly running: Settings[] = [];
  hasSkipper = false;
  succeededAt = -Infinity;
  outageAt = -Infinity;
}

const progresses = new WeakMap<Pool, Progress>();

/** The turns of one call. */
export class Turns {
  readonly permits: Permits;
  readonly #progress: Progress;
  readonly #settings: Settings;
  readonly #maySkip: boolean;
  readonly #since = now();
  #isWithout = false;

  /** Tasks may not skip the queue: they come from a broker's loop, which repeats a failed call. */
  constructor(pool: Pool, settings: Settings, { maySkip }: { maySkip: boolean }) {
    this.permits = Permits.ofCaller(pool);
    this.#progress = progresses.get(pool) ?? new Progress();
    progresses.set(pool, this.#progress);
    this.#settings = settings;
    this.#maySkip = maySkip;
  }

  /** Runs one transaction in its turn. It must call note(). Returns nothing if it gets no turn, or at `stop`. */
  async tryRun<T>(work: () => Promise<T>, stop = NO_STOP): Promise<T | undefined> {
    this.#isWithout = false;
    if (!(await this.permits.take(stop, () => this.#msToWait))) {
      if (stop.aborted || !this.#canSkip) return undefined;
      this.#skip();
    }
    const { running } = this.#progress;
    running.push(this.#settings);
    return this.permits.use(() => work().finally(() => {
      running.splice(running.indexOf(this.#settings), 1);
      if (this.#isWithout) this.#progress.hasSkipper = false;
    }));
  }

  /** Does the same, but rejects if it gets no turn. */
  async run<T extends string | boolean>(work: () => Promise<T>): Promise<T> {
    const result = await this.tryRun(work);
    if (result !== undefined) return result;
    throw new Error("the call has got no turn on the pool, because no call succeeds: "
      + "the database is down, or a lock or slow handlers hold them up");
  }

  /** Notes how a transaction ends. One without a permit says nothing about the queue. */
  async note<T extends Outcome | Outcome[]>(transaction: Promise<T>): Promise<T> {
    if (this.permits === Permits.unlimited || this.#isWithout) return transaction;
    try {
      const result = await transaction;
      const isFailedBatch = Array.isArray(result) && result.length === 0; // also in an outage
      if (!isFailedBatch) this.#progress.succeededAt = now();
      return result;
    } catch (error) {
      if (isOutage(error) || isLoss(error)) this.#progress.outageAt = now();
      throw error;
    }
  }

  #skip(): void {
    this.#isWithout = this.#progress.hasSkipper = true;
    this.permits.overdraw();
    warn(this.#settings, "a call goes on without its turn on the pool, because none has succeeded for 10 seconds: "
      + "if handlers wait for it in another request, let them call it directly");
  }

  get #canSkip(): boolean {
    const { hasSkipper, running } = this.#progress;
    return this.#maySkip && !hasSkipper && running.every((it) => it.name !== this.#settings.name);
  }

  get #msToWait(): number {
    const start = Math.max(this.#since, this.#progress.succeededAt);
    const stallMs = now() - start - DEADLINE_MS;
    if (stallMs < 0) return -stallMs;
    const leaseMs = this.#progress.running.reduce((longest, it) => Math.max(longest, it.leaseMs), this.#settings.leaseMs);
    return this.#canSkip || this.#progress.outageAt > start || stallMs >= leaseMs ? 0 : LOOK_MS;
  }
}
