// A *suspect* of the Kafka loop is a message that may be crashing the process (K3). It is taken like any other message,
// but where its handler would run, it is stored for the workers instead.
//
// An override of processBatch() may change or drop messages, so their marks travel beside the call, and not in them.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Job, Mark } from "./job.js";

type MarkOf = (job: Job) => Mark | undefined;

const requests = new AsyncLocalStorage<Map<object, MarkOf>>();

/** Until `call` has ended, `markOf` marks the messages that it passes to this consumer. Other callers are not affected. */
export function withMarks(consumer: object, markOf: MarkOf, call: () => Promise<unknown>): Promise<unknown> {
  const request = new Map([[consumer, markOf]]);
  return requests.run(request, async () => call()).finally(() => request.clear());
}

export function markFor(consumer: object, job: Job): Mark | undefined {
  return job.isPolled ? undefined : requests.getStore()?.get(consumer)?.(job);
}
