// The option concurrency. Handlers wait for each other, so no test depends on a clock.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test, type TestContext } from "node:test";
import pg from "pg";
import { Consumer, type Delivery } from "sequential-inbox";
import { billing, book, column, connectionString, ledger, pool, until } from "./support.js";

/** The first letter of an id is its context. */
const messages = (ids: string): Delivery[] => ids.split(" ").map((id) => ({ id, context: id[0] }));

/** Returns a pool, and the most connections that were in use or asked for at once. */
function watchedPool(t: TestContext, max: number): { pool: pg.Pool; peak: number } {
  const watched = { pool: new pg.Pool({ connectionString, max }), peak: 0 };
  watched.pool.on("acquire", () => {
    const { totalCount, idleCount, waitingCount } = watched.pool;
    watched.peak = Math.max(watched.peak, totalCount - idleCount + waitingCount);
  });
  t.after(() => watched.pool.end());
  return watched;
}

test("other contexts pass a slow one and a failed handler, and the outcomes keep the order of the messages", async () => {
  const outcomes = await billing(async (db, message) => {
    if (message.id === "a1") await until("count(*) = 3 FROM ledger");
    assert.notEqual(message.id, "b1");
    await book(db, message);
  }, { concurrency: 2 }).processBatch(messages("a1 b1 c1 a2 b2 d1 d2"));
  assert.deepEqual(outcomes, ["processed", "retry", "processed", "processed", "not_taken", "processed", "processed"]);
  assert.deepEqual(await ledger(), ["d1", "d2", "c1", "a1", "a2"]);
});

const groupings: Record<string, [Delivery[], tasks: number]> = {
  "no messages": [[], 0],
  "more contexts than the concurrency": [messages("a1 b1 c1 d1 e1 f1"), 4],
  "one context as a number, a text and bytes": [[7, "7", 7n, Buffer.from("7")].map((context, id) => ({ id, context })), 1],
  "an invalid context and its stored form": [["a\0", Buffer.from("a\0"), "\\x6100"].map((context, id) => ({ id, context })), 1],
  "two ids without a context": [[{ id: 1 }, { id: "1", context: null }, { id: 2 }], 2],
  "three contexts, of which two share an id": [[...messages("a1 b1 c1"), { id: "a1", context: "b" }, ...messages("a2 b2")], 2],
  "suspects": [[{ id: 1, alone: true }, { id: 2, alone: true }], 1],
};
for (const [name, [deliveries, tasks]] of Object.entries(groupings)) {
  test(`the number of tasks for ${name} is ${tasks}`, async (t) => {
    const watched = watchedPool(t, 10);
    const outcomes = await new Consumer(watched.pool, "billing", book, { concurrency: 4 }).processBatch(deliveries);
    await pool.query("SELECT inbox.inbox_reset()");
    assert.deepEqual([watched.peak, outcomes], [tasks, await billing(book).processBatch(deliveries)]);
  });
}

test("after an error, no context goes on, and the call waits for the running handler", async (t) => {
  await pool.query("ALTER TABLE inbox.sequenced_message ADD CONSTRAINT refuse CHECK (idempotence_id <> 'a1')");
  t.after(() => pool.query("ALTER TABLE inbox.sequenced_message DROP CONSTRAINT refuse"));
  const own = watchedPool(t, 10).pool;
  let releases = 0;
  // a1 has two transactions: that of its handler, and the one that cannot record the failure.
  const hasFailed = new Promise<void>((resolve) => own.on("release", () => ++releases === 2 && resolve()));
  const consumer = new Consumer(own, "billing", async (db, message) => {
    assert.notEqual(message.id, "a1");
    await hasFailed;
    await book(db, message);
  }, { concurrency: 2 });
  await assert.rejects(consumer.processBatch(messages("a1 a2 b1 b2 c1")), { code: "23514" });
  assert.deepEqual([releases, await ledger(), await column("SELECT id FROM inbox.inbox_messages")], [3, ["b1"], []]);
});

for (const [max, peak] of [[1, 1], [4, 3]] as const) {
  test(`no task queues for a pool of ${max}`, async (t) => {
    const watched = watchedPool(t, max);
    await new Consumer(watched.pool, "billing", book, { concurrency: 16 }).processBatch(messages("a1 b1 c1 d1 e1 f1"));
    assert.deepEqual([watched.peak, (await ledger()).length], [peak, 6]);
  });
}

test("in a small pool, another consumer's workers keep their connections, and a handler gets a second one", async (t) => {
  const [small, stop] = [watchedPool(t, 6).pool, new AbortController()];
  const mail = new Consumer(small, "mail", async (db, message) => {
    await small.query("INSERT INTO ledger (message_id) VALUES ('started')");
    await until("count(*) >= 2 FROM ledger");
    await book(db, message);
  });
  const working = mail.work(2, stop.signal);
  const reader = new Consumer(small, "billing", () => until("count(*) = 4 FROM ledger"), { concurrency: 16 });
  const outcomes = reader.processBatch(messages("a1 b1 c1 d1 e1 f1")).finally(() => stop.abort());
  for (const id of ["x", "y"]) await mail.put({ id });
  await working;
  assert.deepEqual(await outcomes, Array(6).fill("processed"));
});

test("handlers keep the asynchronous context of their call", async () => {
  const [tenant, seen] = [new AsyncLocalStorage<string>(), [] as string[]];
  const consumer = billing(async (_, { id }) => seen.push(`${id} ${tenant.getStore()}`), { concurrency: 2 });
  const call = (name: string, ids: string): Promise<unknown> => tenant.run(name, () => consumer.processBatch(messages(ids)));
  await Promise.all([call("ann", "a1 b1 c1"), call("bob", "d1 e1 f1")]);
  assert.deepEqual(seen.sort(), ["a1 ann", "b1 ann", "c1 ann", "d1 bob", "e1 bob", "f1 bob"]);
});
