// Limits how many lists of a bulk handler run at once, after two of them have conflicted (K1).
//
// A handler that locks its rows in no fixed order, or that runs at REPEATABLE READ, conflicts with itself whenever two
// lists have a row in common. For a while, the loop then runs only as many lists at once as processBatch() would for one
// poll.

import { MIN_MESSAGES_PER_TASK } from "../processing/bulk.js";

const CAUTION_MS = 600_000;
const SLOW_LIST_MS = 5000;

/** A list, until all its parts have run. */
export interface Running {
  /** When it has started, or after a conflict, when its last transaction has ended. */
  activeAt: number;
  /** Whether it has conflicted, and now runs in parts. */
  hasConflicted: boolean;
  /** The time of its successful transactions. */
  usefulMs: number;
}

/** Times are those of now(), which the caller reads. */
export class Caution {
  /** The `usefulMs` of the last list. */
  #lastListMs = 0;
  #beganAt = -Infinity;

  covers(time: number): boolean {
    return this.#beganAt <= time && time < this.#beganAt + CAUTION_MS;
  }

  begin(time: number): void {
    if (!this.covers(time)) this.#beganAt = time;
  }

  /** Only the parts of a conflict count as activity. Those of a timeout can each wait for the same lock. */
  noteTransaction(running: Running, ms: number, isUseful: boolean, time: number): void {
    if (running.hasConflicted) running.activeAt = time;
    if (isUseful) this.#lastListMs = running.usefulMs += ms;
  }

  /** Returns whether a list has conflicted while the parts of another ran. Its own parts would go on fighting those. */
  mustGiveWay(takenAt: number, others: readonly Running[]): boolean {
    return this.covers(takenAt) && others.some((it) => it.hasConflicted && it.activeAt >= takenAt);
  }

  /**
   * Returns when another list may start beside the running ones, with so many messages in all.
   *
   * None starts beside a list that has conflicted, so that its parts can finish. A list no longer counts once its
   * transaction is unusually slow. It may wait for a lock, and must not hold back all other keys.
   */
  nextListAt(running: readonly Running[], messages: number): number {
    const starts = running.map((it) => it.activeAt).sort((a, b) => a - b);
    const most = Math.max(Math.floor(messages / MIN_MESSAGES_PER_TASK), 1);
    const inParts = running.filter((it) => it.hasConflicted).map((it) => it.activeAt);
    return Math.max(starts.at(-most) ?? -Infinity, ...inParts) + Math.max(SLOW_LIST_MS, 2 * this.#lastListMs);
  }
}
