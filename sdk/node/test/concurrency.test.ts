// The option concurrency, where the conformance suite has no case. Handlers wait for each other, so no test depends on a clock.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test, type TestContext } from "node:test";
import { setImmediate as nextIteration } from "node:timers/promises";
import pg from "pg";
import { Consumer, type Delivery, type Message } from "sequential-inbox";
import { billing, book, INSERT, ledger, pool, poolFor, until, workUntil } from "./support.js";

/** The first letter of an id is its context. */
const messages = (ids: string): Delivery[] => ids.split(" ").map((id) => ({ id, context: id[0] }));

/** Returns a pool, and the most connections that were in use or asked for at once. */
function watchedPool(t: TestContext, max: number): { pool: pg.Pool; peak: number } {
  const watched = { pool: poolFor(t, { max }), peak: 0 };
  watched.pool.on("acquire", () => {
    const { totalCount, idleCount, waitingCount } = watched.pool;
    watched.peak = Math.max(watched.peak, totalCount - idleCount + waitingCount);
  });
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

for (const id of [null, ""]) {
  test(`messages with the id ${JSON.stringify(id)} do not join their contexts, and need no context`, async () => {
    const consumer = billing(async (db, message) => {
      if (message.id === "a1") await until("count(*) > 0 FROM ledger");
      await book(db, message);
    }, { concurrency: 2 });
    const outcomes = await consumer.processBatch([...messages("a1"), { id, context: "a" }, { id, context: "b" }, { id }, ...messages("b1")]);
    assert.deepEqual([outcomes, await ledger()], [["processed", ...Array(3).fill("dead_letter"), "processed"], ["b1", "a1"]]);
  });
}

test("no task queues for a pool of 4", async (t) => {
  const watched = watchedPool(t, 4);
  await new Consumer(watched.pool, "billing", book, { concurrency: 16 }).processBatch(messages("a1 b1 c1 d1 e1 f1"));
  assert.deepEqual([watched.peak, (await ledger()).length], [3, 6]);
});

test("a pool of one connection has one task", async (t) => {
  const watched = watchedPool(t, 1);
  await new Consumer(watched.pool, "billing", book, { concurrency: 16 }).processBatch(messages("a1 b1 c1"));
  assert.deepEqual([watched.peak, await ledger()], [1, ["a1", "b1", "c1"]]);
});

test("the pool's timeout touches no message while another task has a connection", async (t) => {
  const own = poolFor(t, { max: 3 });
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
  const small = poolFor(t, { max: 2 });
  const inner = new Consumer(small, "billing", book, { concurrency: 2 });
  const options = { concurrency: 2, timeoutMs: 60_000 };
  const orders = new Consumer(small, "orders", (_, { id }) => inner.processBatch(messages(`x${id} y${id}`)), options);
  assert.deepEqual(await orders.processBatch([{ id: 1 }]), ["processed"]);
  await orders.put({ id: 2 });
  await workUntil(orders, 1, "count(*) = 4 FROM ledger");
});

test("a handler's call on another pool keeps its concurrency, and one back on its own pool waits for no permit", async (t) => {
  const [small, other] = [watchedPool(t, 2), watchedPool(t, 10)];
  const options = { concurrency: 3, timeoutMs: 60_000 };
  const last = new Consumer(small.pool, "billing", book, options);
  const middle = new Consumer(other.pool, "mail", (_, { id }) => last.processBatch([{ id }]), options);
  const first = new Consumer(small.pool, "orders", () => middle.processBatch([{ id: 1 }, { id: 2 }, { id: 3 }]), options);
  assert.deepEqual([await first.processBatch([{ id: 0 }]), other.peak, (await ledger()).length], [["processed"], 3, 3]);
});

test("handlers that hold all permits can call each other's pools", async (t) => {
  const [left, right] = [poolFor(t, { max: 2 }), poolFor(t, { max: 2 })];
  const options = { concurrency: 2, timeoutMs: 60_000 };
  const call = (own: pg.Pool, other: pg.Pool, id: string): Promise<string[]> => new Consumer(own, "orders", async () => {
    await pool.query(INSERT, ["started"]);
    await until("count(*) >= 2 FROM ledger");
    await new Consumer(other, "billing", book, options).processBatch([{ id }]);
  }, options).processBatch([{ id }]);
  assert.deepEqual(await Promise.all([call(left, right, "a"), call(right, left, "b")]), [["processed"], ["processed"]]);
});

test("in a small pool, another consumer's workers get their connections, and a handler gets a second one", async (t) => {
  const [small, stop] = [poolFor(t, { max: 6 }), new AbortController()];
  const mail: Consumer = new Consumer(small, "mail", async (db, message) => {
    if (message.id === "x") await mail.put({ id: "y" }); // this wakes the second worker, which queues for a permit
    await small.query(INSERT, ["started"]);
    await until("count(*) >= 2 FROM ledger");
    await book(db, message);
  });
  // The tasks have all permits, and no context ends before the workers have. Those of a1, b1 and c1 go to x, a task and y.
  const awaitedRows: Record<string, number> = { a1: 0, b1: 1, c1: 1 };
  const reader = new Consumer(small, "billing", (_, { id }) => until(`count(*) >= ${awaitedRows[id!] ?? 4} FROM ledger`), { concurrency: 16 });
  await mail.put({ id: "x" });
  const outcomes = reader.processBatch(messages("a1 a2 b1 b2 c1 c2 d1 e1")).finally(() => stop.abort());
  await mail.work(2, stop.signal);
  assert.deepEqual(await outcomes, Array(8).fill("processed"));
});

test("a consumer without the option takes permits too, so that every handler gets a second connection", async (t) => {
  const small = poolFor(t, { max: 3 });
  const borrow = (_: unknown, { id }: Message): Promise<unknown> => small.query(INSERT, [id]);
  const concurrent = new Consumer(small, "billing", async (db, message) => {
    await pool.query(INSERT, ["started"]);
    await until("EXISTS (SELECT FROM ledger WHERE message_id = 'called')");
    await borrow(db, message);
  }, { concurrency: 2, timeoutMs: 60_000 });
  const first = concurrent.processBatch(messages("a1 b1"));
  await until("count(*) = 2 FROM ledger");
  const plain = new Consumer(small, "mail", borrow, { timeoutMs: 60_000 });
  const others = [plain.processBatch([{ id: "c" }]), plain.process({ id: "d" })];
  await nextIteration();
  const inUse = small.totalCount - small.idleCount + small.waitingCount;
  await pool.query(INSERT, ["called"]);
  assert.equal(inUse, 2);
  assert.deepEqual((await Promise.all([first, ...others])).flat(), Array(4).fill("processed"));
});

test("the workers of all consumers together leave a permit to the loop", async (t) => {
  const small = poolFor(t, { max: 5 });
  const reader = new Consumer(small, "billing", book, { concurrency: 16 });
  const consumers = ["mail", "orders"].map((name) => new Consumer(small, name, async (db, message) => {
    await pool.query(INSERT, ["started"]);
    await until("EXISTS (SELECT FROM ledger WHERE message_id = 'b1')");
    await book(db, message);
  }));
  for (const consumer of consumers) for (const id of ["x", "y"]) await consumer.put({ id });
  const working = Promise.all(consumers.map((it) => workUntil(it, 2, "count(*) = 10 FROM ledger")));
  await until("count(*) >= 3 FROM ledger");
  await Promise.all([reader.processBatch(messages("a1 b1")), working]);
  assert.deepEqual((await ledger()).slice(0, 5), ["started", "started", "started", "a1", "b1"]);
});

test("a stop ends the workers' wait for a permit", async (t) => {
  const small = poolFor(t, { max: 2 });
  const holder = new Consumer(small, "billing", async () => {
    for (const hasQueued of [false, true]) {
      const stop = new AbortController();
      const working = ["mail", "orders"].map((name) => new Consumer(small, name, book).work(1, stop.signal));
      if (hasQueued) await nextIteration();
      stop.abort();
      await Promise.all(working);
    }
  }, { concurrency: 2, timeoutMs: 60_000 });
  assert.deepEqual(await holder.processBatch(messages("a1")), ["processed"]);
});

test("a finished call does not wait for the permits of its idle tasks", async (t) => {
  const consumer: Consumer = new Consumer(poolFor(t, { max: 4 }), "billing", async (_, { id }) => {
    if (id?.endsWith("slow")) await calls[1];
  }, { concurrency: 3, timeoutMs: 60_000 });
  // Slow handlers get two permits at once, and the third after c1. By then, the task of a1 has queued again, behind them.
  const calls = ["x-slow y-slow", "a1 b1 c1", "z-slow"].map((it) => consumer.processBatch(messages(it)));
  assert.deepEqual((await Promise.all(calls)).flat(), Array(6).fill("processed"));
});

test("without the option, workers can use every connection of their pool", async (t) => {
  const consumer = new Consumer(poolFor(t, { max: 2 }), "billing", async (_, { id }) => {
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
