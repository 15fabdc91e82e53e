// Limits how long process() and processBatch() wait for a permit (W42).
//
// A call waits as long as the calls with a permit succeed, because its turn is then coming. After 10 seconds without
// a success, the pool has *stalled*, and the first of these rows applies:
//
// | if | the call |
// |---|---|
// | Its consumer has no permit. The handlers of the others may be waiting for this very call. | goes on without one |
// | A call has met an outage meanwhile. | fails too |
// | The stall has lasted for another lease. | fails |
//
// Only one call of a consumer thus goes on. A crowd would take the free connection from handlers that are only slow.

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
  readonly running: string[] = [];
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
    running.push(this.#settings.name);
    return this.permits.use(() => work().finally(() => running.splice(running.indexOf(this.#settings.name), 1)));
  }

  /** Does the same, but rejects if it gets no turn. */
  async run<T extends string | boolean>(work: () => Promise<T>): Promise<T> {
    const result = await this.tryRun(work);
    if (result !== undefined) return result;
    throw new Error("the call has got no turn on the pool, because no call succeeds: "
      + "the database is down, or handlers have outlived their lease");
  }

  /** Notes how a transaction ends. A success without a permit does not move the queue, and so does not count. */
  async note<T extends Outcome | Outcome[]>(transaction: Promise<T>): Promise<T> {
    if (this.permits === Permits.unlimited) return transaction;
    try {
      const result = await transaction;
      const isFailedBatch = Array.isArray(result) && result.length === 0; // also in an outage
      if (!this.#isWithout && !isFailedBatch) this.#progress.succeededAt = now();
      return result;
    } catch (error) {
      if (isOutage(error) || isLoss(error)) this.#progress.outageAt = now();
      throw error;
    }
  }

  #skip(): void {
    this.#isWithout = true;
    this.permits.overdraw();
    warn(this.#settings, "a call goes on without its turn on the pool, because none has succeeded for 10 seconds: "
      + "if handlers wait for it in another request, let them call it directly");
  }

  get #canSkip(): boolean {
    return this.#maySkip && !this.#progress.running.includes(this.#settings.name);
  }

  get #msToWait(): number {
    const start = Math.max(this.#since, this.#progress.succeededAt);
    const stallMs = now() - start - DEADLINE_MS;
    if (stallMs < 0) return -stallMs;
    return this.#canSkip || this.#progress.outageAt > start || stallMs >= this.#settings.leaseMs ? 0 : LOOK_MS;
  }
}
