// How consume() reads, runs and acknowledges records. Handlers wait for the test, so nothing depends on their speed.

import assert from "node:assert/strict";
import { test } from "node:test";
import type pg from "pg";
import type { Message } from "sequential-inbox";
import { billing, book, ledger } from "../support.js";
import { Broker, type Sent } from "./broker.js";
import { Service } from "./service.js";

/** A handler that books each message, but waits before those whose id ends with "!". */
class Holding {
  readonly started: string[] = [];
  release = (): void => {};
  readonly #released = new Promise<void>((resolve) => (this.release = resolve));

  readonly handle = async (db: pg.PoolClient, message: Message): Promise<void> => {
    this.started.push(String(message.id));
    if (message.id?.endsWith("!")) await this.#released;
    await book(db, message);
  };
}

/** Waits until the member has sent some more heartbeats, after each of which it commits what it may. */
function afterHeartbeats(service: Service, broker: Broker, count = 10): Promise<void> {
  const end = broker.heartbeats + count;
  return service.until(() => broker.heartbeats >= end);
}

const many = (count: number, record: Omit<Sent, "id">): Sent[] => Array.from({ length: count }, (_, index) => ({ id: `m${index}`, ...record }));

test("the client stops fetching large records behind a blocked handler", async (t) => {
  const [broker, holding] = [await Broker.start(t), new Holding()];
  t.after(holding.release);
  broker.send(0, [{ id: "first!" }, ...many(40, { value: Buffer.alloc(2 ** 20) })]);
  const service = new Service(t, billing(holding.handle), broker.options);
  await service.until(() => holding.started.length > 0);
  for (let before = -1; before < broker.partitions[0].fetched; await afterHeartbeats(service, broker)) before = broker.partitions[0].fetched;
  assert(broker.partitions[0].fetched < 20, `it has fetched ${broker.partitions[0].fetched} MiB`);
  holding.release();
  await service.until(() => broker.committed[0] === 41);
  assert.equal((await ledger()).length, 41);
});
