// Splits a failed list into parts, until its bad message runs by itself (W43).

import { hintOf } from "./decisions.js";
import { kindOf } from "./errors.js";
import type { Job } from "./message.js";

const PARTS = 8;
/** If every message fails, each hint splits off only one, and the rest of the list would be taken again each time. */
const MAX_HINTS = 2;

/** A message that the error names gets a part of its own. That is only a hint, so a wrong one costs nothing but time. */
export function splitAfterFailure(list: Job[], error: unknown): void {
  const named = namedJob(list, error);
  const hints = list[0]?.hints ?? 0;
  const reliesOnHint = named !== undefined && hints < MAX_HINTS;
  const length = reliesOnHint ? list.length : Math.ceil(list.length / PARTS);
  const search = { reason: kindOf(error), left: list.length };
  for (const [index, job] of list.entries()) {
    const next = list[index + 1];
    job.endsPart = next === undefined || next === named || job === named || (index + 1) % length === 0;
    job.hints = reliesOnHint ? hints + 1 : Math.min(hints, MAX_HINTS - 1);
    job.search = search;
  }
}

/** Compares values, because the handler has copies. */
function namedJob(list: Job[], error: unknown): Job | undefined {
  const about = hintOf(error);
  if (!about) return undefined;
  const fields = ["id", "type", "context"] as const;
  return list.find(({ message }) => fields.every((it) => (message[it] ?? null) === (about[it] ?? null)));
}

/**
 * An outage has no bad message to search for. The first job runs by itself, which rejects if the outage lasts, and the
 * rest stay one list. After a second outage they go one by one, or each job could cost another try of the whole rest.
 */
export function splitAfterOutage(list: Job[]): void {
  for (const [index, job] of list.entries()) {
    job.endsPart ||= index === 0 || job.hasMetOutage;
    job.hasMetOutage = true;
  }
}
