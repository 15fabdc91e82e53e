// Lets the Kafka loop store messages that it must also pass through an overridden processBatch(), which may change or
// drop them (K3).

import { AsyncLocalStorage } from "node:async_hooks";
import type { Delivery } from "../inbox/message.js";

type Store = (delivery: Delivery) => Promise<void>;

const requests = new AsyncLocalStorage<Map<object, Store>>();

/** Until `call` has ended, the messages that it passes to this consumer go to `store`. Other callers are not affected. */
export function storingInstead(consumer: object, store: Store, call: () => Promise<unknown>): Promise<unknown> {
  const request = new Map([[consumer, store]]);
  return requests.run(request, async () => call()).finally(() => request.clear());
}

export const storeFor = (consumer: object): Store | undefined => requests.getStore()?.get(consumer);
