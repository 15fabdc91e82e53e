// The option concurrency, where the conformance suite has no case. Handlers wait for each other, so no test depends on a clock.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test, type TestContext } from "node:test";
import pg from "pg";
import { Consumer, type Delivery } from "sequential-inbox";
import { billing, book, connectionString, INSERT, ledger, pool, until, workUntil } from "./support.js";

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

const groupings: Record<string, [Delivery[], tasks: number]> = {
  "no messages": [[], 0],
  "one context as a number, a text and bytes": [[7, "7", 7n, Buffer.from("7")].map((context, id) => ({ id, context })), 1],
  "an invalid context and its stored form": [["a\0", Buffer.from("a\0"), "\\x6100"].map((context, id) => ({ id, context })), 1],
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

test("a pool of one connection has one task", async (t) => {
  const watched = watchedPool(t, 1);
  await new Consumer(watched.pool, "billing", book, { concurrency: 16 }).processBatch(messages("a1 b1 c1"));
  assert.deepEqual([watched.peak, await ledger()], [1, ["a1", "b1", "c1"]]);
});

test("the pool's timeout touches no message while another task has a connection", async (t) => {
  const own = watchedPool(t, 3).pool;
  const borrowed = await Promise.all([own.connect(), own.connect(), own.connect()]);
  borrowed.pop()?.release();
  own.options.connectionTimeoutMillis = 1; // only now, because it also limits a login
  own.once("acquire", () => (own.options.connectionTimeoutMillis = 0)); // a postponement would get its connection
  const connect = t.mock.method(own, "connect");
  const consumer = new Consumer(own, "billing", async () => {
    await assert.rejects(async () => connect.mock.calls[1].result, /timeout/);
    for (const it of borrowed.splice(0)) it.release();
  }, { concurrency: 2 });
  assert.deepEqual(await consumer.processBatch(messages("a1 b1")), ["processed", "processed"]);
});

test("a call in a handler that holds the only permit does not wait for one", async (t) => {
  const small = watchedPool(t, 2).pool;
  const inner = new Consumer(small, "billing", book, { concurrency: 2 });
  const options = { concurrency: 2, timeoutMs: 60_000 };
  const orders = new Consumer(small, "orders", (_, { id }) => inner.processBatch(messages(`x${id} y${id}`)), options);
  assert.deepEqual(await orders.processBatch([{ id: 1 }]), ["processed"]);
  await orders.put({ id: 2 });
  await workUntil(orders, 1, "count(*) = 4 FROM ledger");
});

test("a stop ends the workers' wait for a permit", async (t) => {
  const small = watchedPool(t, 2).pool;
  const holder = new Consumer(small, "billing", async () => {
    const stop = new AbortController();
    const working = new Consumer(small, "mail", book).work(1, stop.signal);
    stop.abort();
    await working;
  }, { concurrency: 2, timeoutMs: 60_000 });
  assert.deepEqual(await holder.processBatch(messages("a1")), ["processed"]);
});

test("a finished call does not wait for the permits of its idle tasks", async (t) => {
  const consumer: Consumer = new Consumer(watchedPool(t, 4).pool, "billing", async (_, { id }) => {
    if (id?.endsWith("slow")) await calls[1];
  }, { concurrency: 3, timeoutMs: 60_000 });
  // Slow handlers get two permits at once, and the third after c1. By then, the task of a1 has queued again, behind them.
  const calls = ["x-slow y-slow", "a1 b1 c1", "z-slow"].map((it) => consumer.processBatch(messages(it)));
  assert.deepEqual((await Promise.all(calls)).flat(), Array(6).fill("processed"));
});

test("without the option, workers can use every connection of their pool", async (t) => {
  const consumer = new Consumer(watchedPool(t, 2).pool, "billing", async (_, { id }) => {
    await pool.query(INSERT, [id]);
    await until("count(*) = 2 FROM ledger");
  });
  for (const message of messages("a1 b1")) await consumer.put(message);
  await workUntil(consumer, 2, "count(*) = 2 FROM ledger");
});

test("handlers keep the asynchronous context of their call", async () => {
  const [tenant, seen] = [new AsyncLocalStorage<string>(), [] as string[]];
  const consumer = billing(async (_, { id }) => seen.push(`${id} ${tenant.getStore()}`), { concurrency: 2 });
  const call = (name: string, ids: string): Promise<unknown> => tenant.run(name, () => consumer.processBatch(messages(ids)));
  await Promise.all([call("ann", "a1 b1 c1"), call("bob", "d1 e1 f1")]);
  assert.deepEqual(seen.sort(), ["a1 ann", "b1 ann", "c1 ann", "d1 bob", "e1 bob", "f1 bob"]);
});
