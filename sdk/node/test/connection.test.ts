// The handler's connection.

import assert from "node:assert/strict";
import { test } from "node:test";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { Kysely, PostgresDialect } from "kysely";
import pg from "pg";
import Cursor from "pg-cursor";
import { Consumer } from "sequential-inbox";
import { billing, book, column, connectionString, INSERT, lastError, ledger, memoryLogger, pool, poolFor, until, workUntil } from "./support.js";

const ENDED = /the handler has ended/;

test("Drizzle, Kysely, cursors and callbacks write in the handler's transaction", async () => {
  const consumer = billing(async (db, message) => {
    await drizzle(db).execute(sql`INSERT INTO ledger (message_id) VALUES ('drizzle')`);
    // Kysely releases the connection after each query.
    const dialect = new PostgresDialect({ pool: { connect: async () => db, end: async () => {}, options: {} } });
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

test("a transaction of the handler is a savepoint, however it is spelled", async () => {
  const consumer = billing(async (db, message) => {
    for (const [begin, end] of [["BEGIN", "ROLLBACK"], ["start  transaction;", "/* a; b */ End Work; -- c"], ["begin work", "abort"]]) {
      await db.query({ text: begin });
      await db.query(INSERT, [begin]);
      await new Promise((resolve, reject) => db.query(end, (error) => (error ? reject(error) : resolve(0))));
    }
    await db.query("BEGIN READ ONLY");
    await assert.rejects(book(db, message), { code: "25006" });
    await assert.rejects(db.query("COMMIT"), { code: "25P02" });
    await db.query("ROLLBACK");
    await db.query("BEGIN READ ONLY");
    await db.query("COMMIT");
    for (const text of ["BEGIN", "INSERT INTO ledger (message_id) VALUES ('queued')", "ROLLBACK"]) void db.query(text);
    await book(db, message);
    if (message.id === "fails") throw new Error("after all writes");
  });
  assert.equal(await consumer.process({ id: "fails" }), "retry");
  assert.match(await lastError(), /after all writes/);
  assert.equal(await consumer.process({ id: "m" }), "processed");
  assert.deepEqual(await ledger(), ["start  transaction;", "m"]);
});

test("a statement that only looks like the end of a transaction runs", async () => {
  const consumer = billing((db) => db.query(String.raw`
    SELECT '; COMMIT', E'\'; COMMIT', $a$ $$; COMMIT $a$, CASE WHEN true THEN 1 END AS "; COMMIT"; -- ; COMMIT
    SAVEPOINT mine; ROLLBACK TO mine; ROLLBACK WORK TO SAVEPOINT mine; DO $$ BEGIN NULL; END $$;
    CREATE FUNCTION pg_temp.one() RETURNS int BEGIN ATOMIC SELECT 1; END; DROP FUNCTION pg_temp.one`));
  assert.equal(await consumer.process({ id: "m" }), "processed");
});

const LATE = "INSERT INTO ledger (message_id) VALUES ('late')";
const endings: Record<string, [(db: pg.PoolClient) => Promise<unknown>, RegExp]> = {
  "ROLLBACK": [(db) => db.query("ROLLBACK"), /rolled the inbox's transaction back/],
  "COMMIT": [(db) => db.query("COMMIT"), /cannot commit/],
  "a ROLLBACK with a queued write": [(db) => Promise.allSettled([db.query("ROLLBACK"), db.query(LATE)]), /rolled/],
  "a ROLLBACK and a write in one text": [(db) => db.query(`SELECT '\\'; ROLLBACK; ${LATE}`), /query of its own/],
  "ROLLBACK AND CHAIN": [(db) => db.query("ROLLBACK AND CHAIN"), /query of its own/],
  "a ROLLBACK in a query object": [(db) => db.query(new Cursor("ROLLBACK")).read(1), /query object/],
  "a ROLLBACK that its text hides": [(db) => db.query("/* /* nested */ */ ROLLBACK"), /has ended/],
  "a BEGIN without an end": [(db) => db.query("BEGIN"), /left a nested transaction open/],
  "two transactions at once": [(db) => Promise.allSettled([1, 2].map(() => drizzle(db).transaction(async () => {}))), /at once/],
};
for (const [name, [end, reason]] of Object.entries(endings)) {
  test(`a handler that goes on after ${name} fails, and writes nothing`, async () => {
    const consumer = billing(async (db, message) => {
      await book(db, message);
      await end(db).catch(() => {});
      await db.query(LATE).catch(() => {});
    });
    assert.equal(await consumer.process({ id: "m" }), "retry");
    assert.match(await lastError(), reason);
    assert.deepEqual(await ledger(), []);
  });
}

test("handlers run at the policy's isolation level, also in a batch and in work", async () => {
  const bookLevel = (db: pg.PoolClient) => db.query("INSERT INTO ledger (message_id) SELECT current_setting('transaction_isolation')");
  await billing(bookLevel).process({ id: 0 });
  await billing(bookLevel, { isolation: "repeatable read" }).process({ id: 1 });
  const consumer = billing(bookLevel, { isolation: "serializable", batchSize: 4 });
  await consumer.processBatch([2, 3, 4, 5].map((id) => ({ id })));
  await consumer.put({ id: 6 });
  await workUntil(consumer, 1, "count(*) = 7 FROM ledger");
  assert.deepEqual(await ledger(), ["read committed", "repeatable read", ...Array(5).fill("serializable")]);
});

test("at repeatable read, a lost update is a conflict", async () => {
  await pool.query(INSERT, ["first"]);
  const consumer = billing(async (db) => {
    await pool.query("UPDATE ledger SET message_id = 'rival'");
    await db.query("UPDATE ledger SET message_id = 'ours'");
  }, { isolation: "repeatable read", maxAttempts: 1 });
  assert.deepEqual([await consumer.process({ id: "m" }), await ledger()], ["retry", ["rival"]]);
});

test("a nested transaction that asks for a stronger isolation level is logged once, and a weaker one never", async () => {
  const logger = memoryLogger();
  const consumer = billing(async (db) => {
    for (const isolationLevel of ["repeatable read", "serializable"] as const) await drizzle(db).transaction(async () => {}, { isolationLevel });
    await drizzle(db).transaction((tx) => tx.setTransaction({ isolationLevel: "read committed" }));
  }, { isolation: "repeatable read", logger });
  assert.deepEqual(await consumer.processBatch([{ id: 1 }, { id: 2 }]), ["processed", "processed"]);
  assert.equal(logger.lines.length, 1);
  assert.match(logger.lines[0], /asks for serializable, but runs at repeatable read: the handler is repeated at that level/);
});

test("put within a client's transaction commits or rolls back with it, in a pool of one", async (t) => {
  const single = new pg.Pool({ connectionString, max: 1 });
  const client = await single.connect();
  t.after(() => (client.release(), single.end()));
  const consumer = new Consumer(single, "billing", book);
  for (const end of ["ROLLBACK", "COMMIT"]) {
    await client.query("BEGIN");
    await consumer.put({ id: end }, { within: client });
    await client.query(end);
  }
  await assert.rejects(consumer.put({ id: null }, { within: client }), { code: /^22/ });
  for (const within of [null, {}, "db"]) await assert.rejects(consumer.put({ id: "m" }, { within } as never), /within must be/);
  assert.deepEqual(await column("SELECT idempotence_id FROM inbox.inbox_messages"), ["COMMIT"]);
});

test("a handler stores a follow-up only if it succeeds", async () => {
  const consumer: Consumer = billing(async (db, { id, context }) => {
    await consumer.put({ id: `after ${id}`, context }, { within: db });
    assert.notEqual(id, "fails");
  }, { backoffMs: 3_600_000 });
  assert.deepEqual(await consumer.processBatch(["fails", "m"].map((id) => ({ id, context: id }))), ["retry", "processed"]);
  assert.deepEqual((await consumer.poll(10)).map((it) => it.id), ["after m"]);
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

test("a query that nobody awaits fails the handler, although it comes just after the handler's end", async () => {
  const consumer = billing(async (db, message) => void setImmediate(() => book(db, message).catch(() => {})));
  assert.equal(await consumer.process({ id: "m" }), "retry");
  assert.match(await lastError(), ENDED);
});

const ORPHAN = "CREATE TABLE tree (id int PRIMARY KEY, parent int REFERENCES tree INITIALLY DEFERRED); INSERT INTO tree VALUES (1, 2)";
const trips: Record<string, [(db: pg.PoolClient) => Promise<unknown>, RegExp]> = {
  "a swallowed error": [(db) => db.query("SELECT 1 / 0").catch(() => {}), /transaction is aborted/],
  "a ROLLBACK that its text hides": [(db) => db.query("/* /* nested */ */ ROLLBACK"), /has ended the transaction/],
  "a deferred constraint": [(db) => db.query(ORPHAN), /violates foreign key/],
};
for (const [name, [fault, reason]] of Object.entries(trips)) {
  test(`process takes five round trips, and still notices ${name}`, async (t) => {
    const single = poolFor(t, { max: 1 });
    let count = 0;
    single.on("connect", (client) => client.connection.on("readyForQuery", () => count++));
    const consumer = new Consumer(single, "billing", (db, message) => book(db, message).then(() => message.id === "bad" && fault(db)));
    assert.deepEqual([await consumer.process({ id: "good" }), count], ["processed", 5]);
    assert.deepEqual([await consumer.process({ id: "good" }), count], ["not_taken", 5 + 3]);
    assert.deepEqual([await consumer.process({ id: "bad" }), await ledger()], ["retry", ["good"]]);
    assert.match(await lastError(), reason);
  });
}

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
    const small = poolFor(t, { max: 1, application_name: "small" });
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
  const small = poolFor(t, { max: 1 });
  const consumer = new Consumer(small, "billing", async (db, message) => {
    await book(db, message);
    if (message.id === "fails") throw new Error("while the next message waits for the connection");
  });
  assert.deepEqual(await Promise.all(["fails", "next"].map((id) => consumer.process({ id }))), ["retry", "processed"]);
  assert.deepEqual(await ledger(), ["next"]);
});
