// Handlers that get a list of messages, and how a failed list is split to find its bad message (W43).

import { checkHandler, type Handler, type HandlerWithSignal } from "./handler.js";
import { payloadBytes, type Job, type Message } from "./message.js";
import { MAX_PAYLOAD_BYTES } from "./policy.js";

/** With `concurrency`, shorter lists would only keep more CPUs busy. */
export const MIN_MESSAGES_PER_TASK = 100;
const PARTS = 8;

const listHandlers = new WeakMap<object, HandlerWithSignal<Message[]>>();

/**
 * Lets a consumer call the handler once for up to `batchSize` messages, in one transaction. The list has the taken
 * messages in their order, can have several of one context, and is never empty. A list that fails is rolled back and
 * repeated in parts, so only a message that fails by itself uses an attempt.
 *
 * Put other wrappers inside, as in `bulk(withKnex(knex, handle))`. A wrapper around bulk() would hide it from the
 * consumer, and each list would have one message.
 */
export function bulk(handle: HandlerWithSignal<Message[]>): Handler {
  checkWrappable(handle);
  const handleOne: Handler = (db, message, signal = new AbortController().signal) => handle(db, [message], signal);
  listHandlers.set(handleOne, handle);
  return handleOne;
}

/** Returns the argument of bulk(), or nothing for a handler of single messages. */
export const listHandlerOf = (handle: object): HandlerWithSignal<Message[]> | undefined => listHandlers.get(handle);

export function checkWrappable(handle: object): void {
  checkHandler(handle);
  if (listHandlers.has(handle)) throw new TypeError("bulk() must be the outermost wrapper, as in bulk(withKnex(knex, handle))");
}

/** Returns the leading jobs that can share a call. With fewer than two, the first job runs by itself. */
export function nextList(jobs: Job[], size: number): Job[] {
  const list: Job[] = [];
  let bytes = 0;
  for (const job of jobs) {
    bytes += payloadBytes(job.message);
    if (job.runsAlone || job.isPolled !== jobs[0]?.isPolled || bytes > MAX_PAYLOAD_BYTES) break;
    list.push(job);
    if (job.endsPart || list.length === size) break;
  }
  return list;
}

export function splitAfterFailure(list: Job[]): void {
  const length = Math.ceil(list.length / PARTS);
  for (const [index, job] of list.entries()) job.endsPart = (index + 1) % length === 0 || index + 1 === list.length;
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
