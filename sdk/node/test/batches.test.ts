// Batches. The clock stands still unless a handler moves it, so their sizes do not depend on the machine.

import assert from "node:assert/strict";
import { beforeEach, mock, test } from "node:test";
import type pg from "pg";
import type { Delivery, Handler } from "sequential-inbox";
import { billing, book, column, ledger, pool, workUntil } from "./support.js";

let now = 0;
mock.method(performance, "now", () => now);
beforeEach(() => void (now = 0));

function messages(from: number, to: number, context?: string): Delivery[] {
  return Array.from({ length: to - from + 1 }, (_, index) => ({ id: from + index, context, payloadText: "{}" }));
}

/** How many messages each transaction has committed. */
const sizes = (): Promise<unknown[]> => column("SELECT count(*)::int FROM ledger GROUP BY xmin::text ORDER BY min(entry)");

/** Books each message, and then acts out a fault for one of them. */
function faultAt(id: number, fault: (db: pg.PoolClient) => unknown): Handler {
  return async (db, message) => {
    await book(db, message);
    if (message.id === String(id)) await fault(db);
  };
}

test("the size grows up to batchSize, and a short rest goes one by one", async () => {
  await billing(book, { batchSize: 6 }).processBatch(messages(1, 24));
  assert.deepEqual(await sizes(), [4, 5, 6, 6, 1, 1, 1]);
});

test("a slow batch shrinks the size, and fast single messages bring it back", async () => {
  await billing(faultAt(5, () => (now += 256)), { batchSize: 50 }).processBatch(messages(1, 23)); // 5 × 200 / 256 = 3.906
  assert.deepEqual(await sizes(), [4, 5, ...Array(10).fill(1), 4]);
});

test("the messages before a failed one stay a batch, and the size shrinks", async () => {
  const outcomes = await billing(faultAt(22, () => assert.fail()), { batchSize: 50 }).processBatch(messages(1, 27));
  assert.equal(outcomes.indexOf("retry"), 21);
  assert.deepEqual(await sizes(), [4, 5, 6, 6, 5]);
});

const endings: Record<string, (db: pg.PoolClient) => unknown> = {
  "ROLLBACK": (db) => db.query("ROLLBACK"),
  "a ROLLBACK that nobody awaits": (db) => void db.query("ROLLBACK"),
  "a ROLLBACK that its text hides": (db) => db.query("/* /* nested */ */ ROLLBACK"),
  "a COMMIT whose error is swallowed": (db) => db.query("COMMIT").catch(() => {}),
  "a swallowed error": (db) => db.query("SELECT 1 / 0").catch(() => {}),
  "a branch that nobody awaits": (db) => void db.query("SELECT").then(() => db.query("SELECT")).catch(() => {}),
};
for (const [name, fault] of Object.entries(endings)) {
  test(`after ${name}, the neighbours take effect once`, async () => {
    const outcomes = await billing(faultAt(2, fault), { batchSize: 4 }).processBatch(messages(1, 4));
    assert.deepEqual(outcomes, ["processed", "retry", "processed", "processed"]);
    assert.deepEqual(await ledger(), ["1", "3", "4"]);
  });
}

test("a handler does not see what it has changed in its message in a failed batch", async () => {
  const seen: unknown[] = [];
  await billing(async (_, message) => {
    seen.push(message.payloadText);
    message.payloadText = "changed";
    assert.notEqual(message.id, "4");
  }, { batchSize: 4 }).processBatch(messages(1, 4));
  assert.deepEqual(seen, Array(8).fill("{}"));
});

test("polled messages can be mixed with new ones, and a suspect runs by itself", async () => {
  const consumer = billing(book, { batchSize: 50 });
  await consumer.put({ id: 0 });
  await pool.query("SELECT inbox.inbox_poll('billing', lease => '0')");
  const suspects = await consumer.poll(10);
  for (const message of messages(1, 4)) await consumer.put(message);
  await consumer.processBatch([...suspects, ...(await consumer.poll(10)), ...messages(5, 9)]);
  assert.deepEqual([suspects.map((it) => it.alone), await sizes()], [[true], [1, 4, 5]]);
});

test("work sees ten fast handlers, and then drains one context in batches", async () => {
  const consumer = billing(book, { batchSize: 6 });
  for (const message of messages(1, 31, "hot")) await consumer.put(message);
  await workUntil(consumer, 1, "count(*) = 31 FROM ledger");
  assert.deepEqual(await sizes(), [...Array(10).fill(1), 4, 5, 6, 6]);
  assert.deepEqual(await ledger(), messages(1, 31).map((it) => String(it.id)));
});

test("work runs the bad message of a slow batch by itself, instead of giving it back for another batch", async () => {
  const consumer = billing(faultAt(20, () => assert.fail(`at ${(now += 2000)}`)), { batchSize: 6 });
  for (const message of messages(1, 25, "hot")) await consumer.put(message); // 20 begins a batch of 6
  await workUntil(consumer, 1, "EXISTS (SELECT FROM inbox.inbox_messages WHERE attempts = 1)");
  assert.equal(now, 4000, "its handler has run twice");
});
