// Batches. The clock stands still unless a handler moves it, so their sizes do not depend on the machine.

import "./mockable-timers.js";
import assert from "node:assert/strict";
import { beforeEach, mock, test } from "node:test";
import pg from "pg";
import { Consumer, type Delivery, type Handler, type Message, type Outcome } from "sequential-inbox";
import { billing, book, column, ledger, memoryLogger, pool, poolFor, until, workUntil } from "./support.js";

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

test("a slow batch shrinks the size, and fast single messages bring it back", async (t) => {
  const consumer = billing(book, { batchSize: 50 });
  await consumer.processBatch(messages(1, 4));
  pool.once("acquire", () => (now += 256)); // 5 × 200 / 256 = 3.906
  t.after(() => pool.removeAllListeners("acquire"));
  await consumer.processBatch(messages(5, 23));
  assert.deepEqual(await sizes(), [4, 5, ...Array(10).fill(1), 4]);
});

for (const [ms, expected] of [[150, [4, 5]], [151, [4, 4, 1]]] as const) {
  test(`a full batch that takes ${ms} ms ${ms > 150 ? "keeps" : "raises"} the size`, async () => {
    pool.once("acquire", () => (now += ms));
    await billing(book, { batchSize: 50 }).processBatch(messages(1, 9));
    assert.deepEqual(await sizes(), expected);
  });
}

test("concurrent tasks fill their batches with whole contexts, in the caller's order", async () => {
  await billing(book, { batchSize: 4, concurrency: 2 }).processBatch([..."abcdabcd"].map((context, id) => ({ id, context })));
  const batches = await column("SELECT string_agg(message_id, '' ORDER BY entry) FROM ledger GROUP BY xmin::text ORDER BY 1");
  assert.deepEqual(batches, ["0145", "2367"]);
});

test("batches that fail together shrink the size once", async () => {
  const failing = new Set(["23", "31"]);
  const consumer = billing((db, it) => (failing.delete(it.id ?? "") ? assert.fail() : book(db, it)), { batchSize: 8, concurrency: 2 });
  await consumer.processBatch(messages(1, 22, "a"));
  await consumer.processBatch([...messages(23, 26, "a"), ...messages(31, 34, "b")]);
  await pool.query("TRUNCATE ledger");
  await consumer.processBatch(messages(41, 46, "a"));
  assert.deepEqual(await sizes(), [5, 1]); // 8 × 0.7 = 5.6
});

test("batches that one stall has slowed down shrink the size once", async () => {
  const consumer = billing(async (db, message) => {
    if (message.id === "31") {
      await db.query("SET LOCAL idle_in_transaction_session_timeout = 0"); // the batch's 2 seconds must not end this wait
      await first;
    }
    await book(db, message);
  }, { batchSize: 8 });
  await consumer.processBatch(messages(1, 22));
  pool.once("acquire", () => (now += 250));
  const first = consumer.processBatch(messages(23, 30));
  await consumer.processBatch(messages(31, 36));
  await consumer.processBatch(messages(41, 47));
  assert.deepEqual((await sizes()).slice(4), [8, 6, 6, 1]); // 8 × 200 / 250 = 6.4, whereas the second batch would give 4.8
});

test("a fast batch raises the size although another one has failed meanwhile", async () => {
  const failing = new Set(["23"]);
  const handle: Handler = async (db, message) => {
    if (failing.delete(message.id ?? "")) assert.fail();
    if (message.id === "38") {
      await db.query("SET LOCAL idle_in_transaction_session_timeout = 0"); // the batch's 2 seconds must not end this wait
      await until("EXISTS (SELECT FROM ledger WHERE message_id = '23')");
    }
    await book(db, message);
  };
  const consumer = billing(handle, { batchSize: 8, concurrency: 2 });
  await consumer.processBatch(messages(1, 22, "a"));
  await consumer.processBatch([...messages(23, 26, "a"), ...messages(31, 38, "b")]);
  await pool.query("TRUNCATE ledger");
  await consumer.processBatch(messages(41, 47, "a"));
  assert.deepEqual(await sizes(), [6, 1]); // 8 × 0.7 + 1 = 6.6
});

for (const [ms, expected] of [[17, [4, 5, 6]], [18, [4, 5, ...Array(6).fill(1)]]] as const) {
  test(`a handler that takes ${ms} ms ${ms < 18 ? "stays in" : "ends"} its batch`, async () => {
    await billing(faultAt(12, () => (now += ms)), { batchSize: 50 }).processBatch(messages(1, 15));
    assert.deepEqual(await sizes(), expected);
  });
}

test("after a slow batch has failed, the size is what would have fitted", async () => {
  await billing(faultAt(23, () => (now += 1000)), { batchSize: 50 }).processBatch(messages(1, 40));
  assert.deepEqual(await sizes(), [4, 5, 6, 7, ...Array(18).fill(1)]);
});

test("batches that keep failing are tried half as often each time, and logged once", async () => {
  const [logger, inBatches] = [memoryLogger(), [] as number[]];
  await billing(async (db, { id }) => {
    if ((await db.query("SHOW lock_timeout")).rows[0].lock_timeout !== "20ms") return;
    inBatches.push(Number(id));
    now += 18;
  }, { batchSize: 4, logger }).processBatch(messages(1, 850));
  assert.deepEqual(inBatches, [1, 121, 361, 841]); // from 2.8 to 4, in steps of 0.01, 0.005 and 0.0025
  assert.deepEqual(logger.lines, ["billing: batches keep failing, so most messages run one by one: a handler that took 18 ms or more"]);
});

test("a batch ends before its payloads exceed 4 MiB", async () => {
  const consumer = billing(book, { batchSize: 50 });
  await consumer.processBatch(messages(1, 9));
  await consumer.processBatch(messages(10, 15).map((it) => ({ ...it, payloadText: "é".repeat(2 ** 19) })));
  assert.deepEqual(await sizes(), [4, 5, 4, 1, 1]);
});

for (const [idle, inBatch] of [["0", "2s"], ["1h", "2s"], ["1999ms", "1999ms"]]) {
  test(`a batch limits its waits in a session with the idle timeout ${idle}, and restores the lock timeout for COMMIT`, async (t) => {
    const single = poolFor(t, { max: 1 });
    await single.query(`
      SET lock_timeout = '7s'; SET idle_in_transaction_session_timeout = '${idle}';
      CREATE TEMPORARY TABLE seen (handler text, at_commit text);
      CREATE FUNCTION pg_temp.note() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN UPDATE seen SET at_commit = current_setting(''lock_timeout''); RETURN NULL; END';
      CREATE CONSTRAINT TRIGGER note AFTER INSERT ON seen INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pg_temp.note()`);
    const note = "INSERT INTO seen SELECT current_setting('lock_timeout') || ' ' || current_setting('idle_in_transaction_session_timeout')";
    await new Consumer(single, "billing", (db) => db.query(note), { batchSize: 4 }).processBatch(messages(1, 4));
    assert.deepEqual((await single.query("SELECT DISTINCT * FROM seen")).rows, [{ handler: `20ms ${inBatch}`, at_commit: "7s" }]);
  });
}

test("the messages before a failed one stay a batch, and the size shrinks", async () => {
  const outcomes = await billing(faultAt(22, () => assert.fail()), { batchSize: 50 }).processBatch(messages(1, 27));
  assert.equal(outcomes.indexOf("retry"), 21);
  assert.deepEqual(await sizes(), [4, 5, 6, 6, 5]);
});

const endings: Record<string, (db: pg.PoolClient) => unknown> = {
  "a ROLLBACK that nobody awaits": (db) => void db.query("ROLLBACK"),
  "a ROLLBACK that its text hides": (db) => db.query("/* /* nested */ */ ROLLBACK"),
  "a COMMIT whose error is swallowed": (db) => db.query("COMMIT").catch(() => {}),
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
  const given = messages(1, 4).map(({ id }) => ({ id, payload: Buffer.from("p"), headers: { tenant: "t", hops: ["a"] } }));
  await billing(async (_, message) => {
    seen.push(JSON.stringify([message.type, String(message.payload), message.headers]));
    message.type = "changed";
    message.payload?.fill("x");
    delete message.headers?.tenant;
    (message.headers as unknown as { hops: string[] }).hops.push("b");
    assert.notEqual(message.id, "4");
  }, { batchSize: 4 }).processBatch(given);
  assert.deepEqual(seen, Array(8).fill('[null,"p",{"tenant":"t","hops":["a"]}]'));
});

test("work calls an overridden process and poll, and processBatch calls neither", async () => {
  const [polled, processed]: unknown[][] = [[], []];
  class Watched extends Consumer {
    override async poll(maxMessages: number): Promise<Message[]> {
      const due = await super.poll(maxMessages);
      polled.push(...due.map((it) => it.id));
      return due;
    }

    override process(delivery: Delivery): Promise<Outcome> {
      processed.push(String(delivery.id));
      return super.process(delivery);
    }
  }
  const consumer = new Watched(pool, "billing", book, { batchSize: 50 });
  await consumer.processBatch(messages(1, 5));
  for (const message of messages(6, 25, "hot")) await consumer.put(message);
  await workUntil(consumer, 1, "count(*) = 25 FROM ledger");
  assert.deepEqual([processed, polled], [(await ledger()).slice(5), (await ledger()).slice(5)]);
});

test("the shutdown timeout also cancels a handler whose message a wrapper of process has copied", async () => {
  const stop = new AbortController();
  const consumer = billing(() => new Promise(() => stop.abort()), { shutdownTimeoutMs: 0, leaseMs: 3_600_000 });
  consumer.process = (delivery) => Consumer.prototype.process.call(consumer, { ...delivery });
  await consumer.put({ id: "m" });
  await consumer.work(1, stop.signal);
  await until("EXISTS (SELECT FROM inbox.inbox_poll('billing') WHERE NOT alone)");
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

test("without batches, work polls a run of one busy context, and not again until that has ended", async (t) => {
  const single = poolFor(t, { max: 1 });
  const client = await single.connect();
  client.release();
  const queries = t.mock.method(client, "query");
  const stop = new AbortController();
  const consumer = new Consumer(single, "billing", async (_, { id }) => id === "20" && stop.abort());
  for (const message of messages(1, 20, "hot")) await consumer.put(message);
  const { setTimeout: set } = globalThis;
  t.mock.method(globalThis, "setTimeout", (action: () => void, ms: number) => set(action, Math.max(ms, 60_000))); // no wait ends by itself
  await consumer.work(4, stop.signal);
  assert.equal(queries.mock.calls.filter((it) => JSON.stringify(it.arguments[0]).includes("inbox_poll")).length, 5);
});

test("work runs the bad message of a slow batch by itself, instead of giving it back for another batch", async () => {
  const consumer = billing(faultAt(20, () => assert.fail(`at ${(now += 2000)}`)), { batchSize: 6 });
  for (const message of messages(1, 25, "hot")) await consumer.put(message); // 20 begins a batch of 6
  await workUntil(consumer, 1, "EXISTS (SELECT FROM inbox.inbox_messages WHERE attempts = 1)");
  assert.equal(now, 4000, "its handler has run twice");
});
