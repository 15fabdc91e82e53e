// A crash counts against every suspect (`alone`) that the process has polled, so all its consumers share one gate
// (W20). While it is closed, no poll starts.

import { nextIteration, waitAtMost } from "./time.js";

const OTHER_POLLS_MS = 1000;

const polls = new Set<Promise<unknown>>();
const waiting = new Set<() => void>();
let closed = false;

export const isClosed = (): boolean => closed;

export function whenOpen(wake: () => void): void {
  waiting.add(wake);
}

/** Counts a poll as in flight, until it has started or given back what it has leased. */
export function track<T>(poll: Promise<T>): Promise<T> {
  const settled: Promise<unknown> = Promise.allSettled([poll]).then(() => polls.delete(settled));
  polls.add(settled);
  return poll;
}

export function close(): void {
  closed = true;
}

/** Returns whether the polls in flight have ended in time. */
export function pollsEnded(atMostMs: number): Promise<boolean> {
  return waitAtMost(atMostMs, Promise.all(polls));
}

/** Resolves when those who have waited have had their polls, so that the caller's next suspect cannot get ahead. */
export async function open(): Promise<void> {
  closed = false;
  for (const wake of waiting) wake();
  waiting.clear();
  await nextIteration();
  await pollsEnded(OTHER_POLLS_MS);
}
