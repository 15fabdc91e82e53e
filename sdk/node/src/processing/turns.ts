// Lets the handlers that have asked for a stronger isolation level run one after the other, for a while after
// serialization failures. Those that change the same row would otherwise keep failing each other, until an unlucky
// message is a dead letter.

import { sqlstateOf } from "../inbox/errors.js";
import { now, waitAtMost } from "../inbox/time.js";

/** Failures that lie further apart can be chance, and must not cost the concurrency. Each conflict also has a winner. */
const MOST_SUCCESSES_BETWEEN = 2;
const AFTER_CONFLICT_MS = 10_000;
/** Neither a slow handler, nor one that calls its own consumer, may hold up the others for long. */
const LONGEST_WAIT_MS = 2000;

export class Turns {
  #endsAt = -Infinity;
  #successesSinceConflict = Infinity;
  /** Resolves at the end of the transaction that has come last. */
  #last: Promise<unknown> = Promise.resolve();

  run<T>(transact: () => Promise<T>): Promise<T> {
    const result = now() < this.#endsAt ? waitAtMost(LONGEST_WAIT_MS, this.#last).then(transact) : transact();
    this.#last = result.then(() => this.#successesSinceConflict++, (error) => this.#noteFailure(error));
    return result;
  }

  #noteFailure(error: unknown): void {
    if (sqlstateOf(error) !== "40001") return;
    if (this.#successesSinceConflict <= MOST_SUCCESSES_BETWEEN) this.#endsAt = now() + AFTER_CONFLICT_MS;
    this.#successesSinceConflict = 0;
  }
}
