// How long our own statements may take (W28, W40).

import type { Pool } from "pg";
import { Bell } from "./time.js";

/** A connection is given up if it takes longer to answer a statement that waits for nobody. */
export const DEADLINE_MS = 10_000;
/** A longer wait for the trial could cost a transaction its lease or its session, and so an attempt. */
const TRIAL_WAIT_MS = 1000;

export class DeadlineError extends Error {
  override name = "DeadlineError";
}

type Statement<T> = (deadlineMs: number) => Promise<T>;

/** The deadline of one kind of statement that may rightly wait. It doubles with each miss in a row. */
export class Patience {
  misses = 0;

  async within<T>(leaseMs: number, statement: Statement<T>): Promise<T> {
    const { misses } = this;
    try {
      const result = await statement((leaseMs + DEADLINE_MS) * 2 ** misses);
      this.misses = 0;
      return result;
    } catch (error) {
      // Statements that miss the same deadline count once.
      if (error instanceof DeadlineError) this.misses = Math.max(this.misses, misses + 1);
      throw error;
    }
  }
}

/**
 * The COMMITs of one pool. While the synchronous standby is away, each that is given up leaves a waiting session
 * behind, so after a missed deadline only one COMMIT at a time is sent: the *trial*.
 */
export class Commits {
  static readonly #all = new WeakMap<Pool, Commits>();
  readonly #patience = new Patience();
  readonly #trialEnded = new Bell();
  #isOnTrial = false;

  static of(pool: Pool): Commits {
    const commits = this.#all.get(pool) ?? new Commits();
    this.#all.set(pool, commits);
    return commits;
  }

  /** Calls `next` when no COMMIT is on trial. */
  async afterTrial<T>(next: () => Promise<T>): Promise<T> {
    if (this.#isOnTrial) await this.#trialEnded.wait(TRIAL_WAIT_MS);
    if (this.#isOnTrial) throw new DeadlineError("an earlier COMMIT is still waiting, probably for the synchronous standby");
    return next();
  }

  run(leaseMs: number, commit: Statement<unknown>): Promise<unknown> {
    return this.afterTrial(() => {
      if (this.#patience.misses === 0) return this.#patience.within(leaseMs, commit);
      this.#isOnTrial = true;
      return this.#patience.within(leaseMs, commit).finally(() => {
        this.#isOnTrial = false;
        this.#trialEnded.ring();
      });
    });
  }
}
