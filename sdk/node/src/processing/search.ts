// Splits a failed list into parts, until its bad message runs by itself (W43).

import { hintOf } from "../inbox/decisions.js";
import { kindOf } from "../inbox/errors.js";
import type { Job } from "./job.js";

const PARTS = 8;
/**
 * A *hint* is an error that names its message with `about`. All messages behind that one run again, so 500 bad messages
 * would need 500 + 499 + … takes. After this many hints, we therefore also split the list into PARTS.
 */
const MAX_HINTS = 2;

/**
 * Marks the ends of the list's parts. A message that the error names gets a part of its own. If the handler has named
 * the wrong one, that only costs time, because a failure is recorded only for a message that fails by itself.
 */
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

/**
 * Returns the job whose message the error names. It compares fields, because the handler has only copies of the
 * messages.
 */
function namedJob(list: Job[], error: unknown): Job | undefined {
  const about = hintOf(error);
  if (!about) return undefined;
  const fields = ["id", "type", "context"] as const;
  return list.find(({ message }) => fields.every((it) => (message[it] ?? null) === (about[it] ?? null)));
}

/**
 * After an outage, there is no bad message to search for. The first job runs by itself, which rejects if the outage
 * lasts, and the others stay one list. If that list meets an outage too, its jobs run one by one. Otherwise each job
 * could cost another try of all jobs behind it.
 */
export function splitAfterOutage(list: Job[]): void {
  for (const [index, job] of list.entries()) {
    job.endsPart ||= index === 0 || job.hasMetOutage;
    job.hasMetOutage = true;
  }
}

/**
 * Removes the marks of a failed list from a job that will join another list. `hasMetOutage` stays, because it only limits
 * how often the job is tried in a list.
 */
export function forgetSearch(job: Job): void {
  job.endsPart = job.hints = job.search = undefined;
}
