// The handler's connection.

import assert from "node:assert/strict";
import { test } from "node:test";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { Kysely, PostgresDialect } from "kysely";
import pg from "pg";
import Cursor from "pg-cursor";
import { Consumer } from "sequential-inbox";
import { billing, book, column, connectionString, INSERT, lastError, ledger, pool, until } from "./support.js";

const ENDED = /the handler has ended/;

test("Drizzle, Kysely, cursors and callbacks write in the handler's transaction", async () => {
  const consumer = billing(async (db, message) => {
    await drizzle(db).execute(sql`INSERT INTO ledger (message_id) VALUES ('drizzle')`);
    // Kysely releases the connection after each query.
    const dialect = new PostgresDialect({ pool: { connect: async () => db, end: async () => {} } });
    await new Kysely<{ ledger: { message_id: string } }>({ dialect }).insertInto("ledger").values({ message_id: "kysely" }).execute();
    const cursor = db.query(new Cursor("SELECT message_id FROM ledger ORDER BY entry"));
    const [row] = await cursor.read(1);
    await cursor.close();
    await new Promise((resolve) => db.query(INSERT, [`cursor after ${row.message_id}`], resolve));
    if (message.id === "fails") throw new Error("after all writes");
  });
  assert.equal(await consumer.process({ id: "fails" }), "retry");
  assert.match(await lastError(), /after all writes/);
  assert.equal(await consumer.process({ id: "succeeds" }), "processed");
  assert.deepEqual(await ledger(), ["drizzle", "kysely", "cursor after drizzle"]);
});

test("a deadlock that Drizzle has wrapped uses no attempt", async () => {
  const consumer = billing((db) => drizzle(db).execute(sql`DO 'BEGIN RAISE deadlock_detected; END'`), { maxAttempts: 1 });
  assert.equal(await consumer.process({ id: "m" }), "retry");
});

test("a kept connection refuses every style of query", async () => {
  let kept!: pg.PoolClient;
  await billing(async (db) => (kept = db)).process({ id: "m" });
  const late = { text: INSERT, values: ["late"] };
  await assert.rejects(kept.query(late), ENDED);
  await assert.rejects(new Promise((_, reject) => kept.query(INSERT, ["late"], reject)), ENDED);
  await assert.rejects(new Promise((_, callback) => kept.query({ ...late, callback } as pg.QueryConfig)), ENDED);
  await assert.rejects(new Promise((_, reject) => kept.query(new pg.Query(late)).on("error", reject)), ENDED);
  await assert.rejects(kept.query(new Cursor(INSERT, ["late"])).read(1), ENDED);
  await assert.rejects((kept as unknown as pg.Client).end(), ENDED);
  assert.deepEqual(await ledger(), []);
});

test("queued queries share the fate of their message", async () => {
  const consumer = billing(async (db, message) => {
    for (let count = 0; count < 3; count++) void book(db, message);
    if (message.id === "fails") throw new Error("before they were sent");
  });
  assert.equal(await consumer.process({ id: "fails" }), "retry");
  assert.equal(await consumer.process({ id: "m" }), "processed");
  assert.deepEqual(await ledger(), ["m", "m", "m"]);
});

test("half of a branch that nobody awaits is not committed", async () => {
  const consumer = billing(async (db, message) => void book(db, message).then(() => book(db, message)).catch(() => {}));
  assert.equal(await consumer.process({ id: "m" }), "retry");
  assert.match(await lastError(), ENDED);
  assert.deepEqual(await ledger(), []);
});

for (const throws of [false, true]) {
  test(`a handler that ${throws ? "throws" : "returns"} with an open cursor fails`, async () => {
    const consumer = billing(async (db, message) => {
      await book(db, message);
      await db.query(new Cursor("SELECT generate_series(1, 10)")).read(1);
      if (throws) throw new Error("with an open cursor");
    });
    assert.equal(await consumer.process({ id: "m" }), "retry");
    assert.match(await lastError(), /cursor/);
    assert.deepEqual(await ledger(), []);
  });
}

for (const throws of [false, true]) {
  test(`the timeout ends queued statements of a handler that ${throws ? "has thrown" : "waits"}, in a pool of one`, async (t) => {
    const small = new pg.Pool({ connectionString, max: 1, application_name: "small" });
    t.after(() => small.end());
    const consumer = new Consumer(small, "billing", async (db) => {
      const sleeps = Promise.allSettled([1, 2, 3].map(() => db.query("SELECT pg_sleep(3600)")));
      if (throws) throw new Error("beside a slow branch");
      await sleeps;
    }, { timeoutMs: 500 });
    assert.equal(await consumer.process({ id: "m" }), "retry");
    assert.match(await lastError(), /timeout/);
    await until("NOT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'small' AND state <> 'idle')");
    assert.deepEqual(await column("SELECT attempts FROM inbox.inbox_messages"), [1]);
  });
}

test("a handler that replaces db.query does not change the pool's connection", async () => {
  await billing(async (db) => (db.query = () => assert.fail("replaced"))).process({ id: "m" });
  assert.deepEqual((await pool.query("SELECT 1 AS one")).rows, [{ one: 1 }]);
});

test("a failure sends no second ROLLBACK on a connection that the next message has by then", async (t) => {
  const small = new pg.Pool({ connectionString, max: 1 });
  t.after(() => small.end());
  const consumer = new Consumer(small, "billing", async (db, message) => {
    await book(db, message);
    if (message.id === "fails") throw new Error("while the next message waits for the connection");
  });
  assert.deepEqual(await Promise.all(["fails", "next"].map((id) => consumer.process({ id }))), ["retry", "processed"]);
  assert.deepEqual(await ledger(), ["next"]);
});

test("a statement that was answered while the event loop was blocked has met its deadline", async () => {
  const block = (): unknown => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10_500);
  assert.equal(await billing(async () => void setImmediate(block)).process({ id: "m" }), "processed");
});
