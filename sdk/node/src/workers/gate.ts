// Lets the process run only one suspect at a time (W20).
//
// A *suspect* is a stored message whose lease has expired, so it may have crashed its process. A poll marks it with
// `alone`. The next crash counts as a failure of every suspect that the process holds, so all consumers of the process
// share this gate. It is closed while a suspect runs, and no poll starts then.

import { nextIteration, waitAtMost } from "../inbox/time.js";

const OTHER_POLLS_MS = 1000;

const polls = new Set<Promise<unknown>>();
const waiting = new Set<() => void>();
let closed = false;

export const isClosed = (): boolean => closed;

export function whenOpen(wake: () => void): void {
  waiting.add(wake);
}

/** Counts a poll as in flight, until the messages that it has leased are started or given back. */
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

/**
 * Opens the gate. Resolves when the workers that have waited for it have polled, so that the caller's next suspect
 * cannot close the gate again before them.
 */
export async function open(): Promise<void> {
  closed = false;
  for (const wake of waiting) wake();
  waiting.clear();
  await nextIteration();
  await pollsEnded(OTHER_POLLS_MS);
}
