// Limits how many lists of a bulk handler run at once, after two of them have conflicted (K1).
//
// A handler that locks its rows in no fixed order, or that runs at REPEATABLE READ, conflicts with itself whenever two
// lists have a row in common. For a while, the loop then runs only as many lists at once as processBatch() would for one
// poll.

import { MIN_MESSAGES_PER_TASK } from "./bulk.js";

const CAUTION_MS = 600_000;
const SLOW_LIST_MS = 5000;

/** Times are those of now(), which the caller reads. */
export class Caution {
  /** How long the last successful list has taken. */
  lastListMs = 0;
  #beganAt = -Infinity;

  covers(time: number): boolean {
    return this.#beganAt <= time && time < this.#beganAt + CAUTION_MS;
  }

  begin(time: number): void {
    if (!this.covers(time)) this.#beganAt = time;
  }

  /**
   * Returns when another list may start beside those that have started at these times, with so many messages in all. A
   * list no longer counts once it is unusually slow. It may wait for a lock, and must not hold back all other keys.
   */
  nextListAt(starts: number[], messages: number): number {
    const most = Math.max(Math.floor(messages / MIN_MESSAGES_PER_TASK), 1);
    return (starts.sort((a, b) => a - b).at(-most) ?? -Infinity) + Math.max(SLOW_LIST_MS, 2 * this.lastListMs);
  }
}
