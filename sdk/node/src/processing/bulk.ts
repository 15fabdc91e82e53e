// Handlers that get a list of messages (W43).

import type { PoolClient } from "pg";
import { payloadBytes, type Message } from "../inbox/message.js";
import { checkHandler, type HandlerWithSignal } from "./handler.js";
import type { Job } from "./job.js";
import { MAX_PAYLOAD_BYTES } from "./policy.js";

/** A further task needs this many messages. Each list has a fixed cost, so shorter lists would only use more CPU. */
export const MIN_MESSAGES_PER_TASK = 100;

/**
 * The result of bulk(). It is declared as a method, because TypeScript checks a method's parameters less strictly. A
 * variable of this type can therefore also hold a plain Handler.
 */
type BulkHandler = { handle(db: PoolClient, messages: Message | Message[], signal?: AbortSignal): Promise<unknown> }["handle"];

const listHandlers = new WeakMap<object, HandlerWithSignal<Message[]>>();

/**
 * Lets a consumer call the handler once for up to `batchSize` messages, in one transaction. The list has the taken
 * messages in their order, can have several of one context, and is never empty. A list that fails is rolled back and
 * repeated in parts, so only a message that fails by itself uses an attempt.
 *
 * Put other wrappers inside, as in `bulk(withKnex(knex, handle))`. A wrapper around bulk() would hide it from the
 * consumer, and each list would have one message. A dispatcher or a test can call the result with a message or a list.
 */
export function bulk(handle: HandlerWithSignal<Message[]>): BulkHandler {
  checkWrappable(handle);
  const handler: BulkHandler = (db, messages, signal = new AbortController().signal) =>
    handle(db, Array.isArray(messages) ? messages : [messages], signal);
  listHandlers.set(handler, handle);
  return handler;
}

/** Returns the argument of bulk(), or nothing for a handler of single messages. */
export const listHandlerOf = (handle: object): HandlerWithSignal<Message[]> | undefined => listHandlers.get(handle);

export function checkWrappable(handle: object): void {
  checkHandler(handle);
  if (listHandlers.has(handle)) throw new TypeError("bulk() must be the outermost wrapper, as in bulk(withKnex(knex, handle))");
}

/**
 * Returns the first jobs that can share one call of the handler. If those are fewer than two, the first job runs by
 * itself.
 */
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
