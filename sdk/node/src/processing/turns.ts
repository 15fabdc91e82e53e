// Lets the handlers that have asked for a stronger isolation level run one after the other, for a while after two
// serialization failures in a row. Those that change the same row would otherwise keep failing each other, until an
// unlucky message is a dead letter. A single failure can be chance, and must not cost the concurrency.

import { sqlstateOf } from "../inbox/errors.js";
import { now, waitAtMost } from "../inbox/time.js";

const AFTER_CONFLICT_MS = 10_000;
/** Neither a slow handler, nor one that calls its own consumer, may hold up the others for long. */
const LONGEST_WAIT_MS = 2000;

export class Turns {
  #endsAt = -Infinity;
  #hasConflicted = false;
  /** Resolves at the end of the transaction that has come last. */
  #last: Promise<unknown> = Promise.resolve();

  run<T>(transact: () => Promise<T>): Promise<T> {
    const result = now() < this.#endsAt ? waitAtMost(LONGEST_WAIT_MS, this.#last).then(transact) : transact();
    this.#last = result.then(() => (this.#hasConflicted = false), (error) => this.#noteFailure(error));
    return result;
  }

  #noteFailure(error: unknown): void {
    if (sqlstateOf(error) !== "40001") return;
    if (this.#hasConflicted) this.#endsAt = now() + AFTER_CONFLICT_MS;
    this.#hasConflicted = true;
  }
}
