// What consume() makes of unusual records, and what an ordinary one costs.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";
import { Consumer, type Message, type Outcome } from "sequential-inbox";
import { Ignore } from "sequential-inbox/kafka";
import { billing, book, ledger, memoryLogger, pool } from "../support.js";
import { Broker, TIMESTAMP } from "./broker.js";
import { booked, records } from "./scenes.js";
import { Service } from "./service.js";

for (const concurrency of [1, 4]) {
  test(`what identify enters in an AsyncLocalStorage reaches no handler, with a concurrency of ${concurrency}`, async (t) => {
    const [broker, tenant, seen] = [await Broker.start(t), new AsyncLocalStorage<unknown>(), [] as unknown[]];
    const identify = (message: Message): Message => {
      seen.push(tenant.getStore());
      tenant.enterWith(message.context);
      return message;
    };
    broker.send(0, records("a1 b1"));
    const consumer = billing(async () => seen.push(tenant.getStore()), { concurrency });
    await tenant.run("shop", () => new Service(t, consumer, broker.options, { identify })).until(() => broker.committed[0] === 2);
    assert.deepEqual(seen, Array(4).fill("shop"));
  });
}

test("at a stop, no ignored record is acknowledged behind one that the loop gives up", async (t) => {
  const [broker, failed] = [await Broker.start(t), Promise.withResolvers<void>()];
  class Failing extends Consumer {
    override processBatch(): Promise<Outcome[]> {
      failed.resolve();
      return Promise.reject(new Error("an outage"));
    }
  }
  const identify = (message: Message): Message => {
    if (message.context === "x") throw new Ignore();
    return message;
  };
  broker.send(0, records("x1 a1 x2"));
  const service = new Service(t, new Failing(pool, "billing", book, { logger: memoryLogger() }), broker.options, { identify });
  await failed.promise;
  await service.stop();
  assert.equal(broker.committed[0], 1);
});

async function countTwoStarts({ options }: Broker): Promise<void> {
  const start = "SELECT FROM inbox.inbox_start_reading('billing', $1, $2, '{orders-0@0}', ARRAY[$3::bigint])";
  for (const reader of ["first", "second"]) await pool.query(start, [options.groupId, reader, TIMESTAMP]);
}

test("at a third start, what an override of processBatch passes on is stored, even without its headers", async (t) => {
  class Filter extends Consumer {
    override processBatch(given: readonly Message[]): Promise<Outcome[]> {
      return super.processBatch(given.filter((it) => it.id !== "theirs").map((it) => ({ id: `our ${it.id}` })));
    }
  }
  const [broker, wereStored] = [await Broker.start(t), [] as boolean[]];
  const consumer = new Filter(pool, "billing", async (db, message) => {
    wereStored.push(message.messageId !== undefined);
    await book(db, message);
  }, { logger: memoryLogger() });
  broker.send(0, records("theirs a1"));
  await countTwoStarts(broker);
  await booked(new Service(t, consumer, broker.options), 1);
  assert.deepEqual([await ledger(), wereStored], [["our a1"], [true]]);
});

test("an override that passes its messages to another consumer gets whole polls at a third start", async (t) => {
  const [broker, sizes, other] = [await Broker.start(t), [] as number[], billing(book)];
  class Router extends Consumer {
    override processBatch(given: readonly Message[]): Promise<Outcome[]> {
      sizes.push(given.length);
      return other.processBatch(given);
    }
  }
  broker.send(0, records("a1 a2"));
  await countTwoStarts(broker);
  const service = new Service(t, new Router(pool, "billing", book, { logger: memoryLogger() }), broker.options);
  await booked(service, 2);
  assert.deepEqual(sizes, [2]);
});
