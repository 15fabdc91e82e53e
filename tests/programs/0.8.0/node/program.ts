// Uses every public item and type that version 0.8.0 has added, in the database of DATABASE_URL.

import assert from "node:assert/strict";
import { PrismaPg } from "@prisma/adapter-pg";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import createKnex from "knex";
import { Kysely, PostgresDialect } from "kysely";
import pg from "pg";
import { Consumer, install, stopOnSignal, withDrizzle, withKnex, withKysely, withPrisma, withTypeOrm } from "sequential-inbox";
import type { Delivery, Handler, Message, Outcome, Policy } from "sequential-inbox";
import { DataSource } from "typeorm";
import { PrismaClient } from "../../generated/client.js"; // of any schema

const connectionString = process.env.DATABASE_URL;
const pool = new pg.Pool({ connectionString });
await install(pool);
await pool.query("SELECT inbox.inbox_declare_sequence('parcels', ordering => 'position')");
await pool.query("CREATE TABLE parcel (n serial, id text)");

const INSERT = "INSERT INTO parcel (id) VALUES ($1)";
const lines: string[] = [];
const logger = { warn: (line: string): number => lines.push(line) };

async function takeParcels(): Promise<string[]> {
  const { rows } = await pool.query("WITH taken AS (DELETE FROM parcel RETURNING *) SELECT id FROM taken ORDER BY n");
  return rows.map((it) => it.id);
}

// Batches, the isolation level and the logger.
const policy: Policy = {
  maxAttempts: 1,
  backoffMs: 0,
  leaseMs: 600_000,
  batchSize: 50,
  pollIntervalMs: 100,
  shutdownTimeoutMs: 0,
  isolation: "repeatable read",
};
let seen: Message | undefined;
const parcels = new Consumer(pool, "parcels", async (db, message) => {
  assert.deepEqual((await db.query("SHOW transaction_isolation")).rows, [{ transaction_isolation: "repeatable read" }]);
  await db.query(INSERT, [message.id]);
  if (message.id === "3") throw new RangeError("too heavy");
  seen = message;
}, { ...policy, logger });
const batch: readonly Delivery[] = [1, 2, 3, 4, 1].map((id) => ({ id }));
const outcomes: Outcome[] = await parcels.processBatch(batch);
assert.deepEqual(outcomes, ["processed", "processed", "dead_letter", "processed", "not_taken"]);
assert.deepEqual(await takeParcels(), ["1", "2", "4"]);
assert.deepEqual(lines, ['parcels: message "3" failed with RangeError: dead_letter']);

// Bytes in place of text, as Kafka clients give them.
const bytes = (text: string): Buffer => Buffer.from(text);
const headerForms: Delivery["headers"][] = [
  { one: bytes("1"), two: [bytes("2")] },
  new Map<Buffer, string | string[]>([[bytes("one"), "1"], [bytes("two"), ["2"]]]),
];
for (const [index, headers] of headerForms.entries()) {
  const delivery: Delivery = { id: bytes(`b${index}`), context: bytes(`c${index}`), type: bytes("t"), position: bytes("1"), headers };
  assert.equal(await parcels.process(delivery), "processed");
  assert.deepEqual([seen?.context, seen?.type, seen?.position, seen?.headers], [`c${index}`, "t", "1", { one: "1", two: ["2"] }]);
}
assert.deepEqual(await takeParcels(), ["b0", "b1"]);

// Each ORM's own transaction, and a put within it.
const knex = createKnex({ client: "pg", connection: connectionString });
const dataSource = await new DataSource({ type: "postgres", url: connectionString }).initialize();
const labels = new Consumer(pool, "labels", async () => {});
const handlers: Record<string, Handler> = {
  async pg(db, { id }) {
    await db.query("BEGIN");
    await db.query(INSERT, ["rolled back"]);
    await db.query("ROLLBACK");
    await db.query(INSERT, [id]);
    await labels.put({ id }, { within: db });
  },
  drizzle: withDrizzle((lent) => drizzle(lent), async (tx, { id }, signal: AbortSignal) => {
    signal.throwIfAborted();
    await tx.execute(sql`INSERT INTO parcel (id) VALUES (${id})`);
    await labels.put({ id }, { within: tx });
  }),
  kysely: withKysely((lent) => new Kysely<{ parcel: { id: string | null } }>({ dialect: new PostgresDialect({ pool: lent }) }), async (trx, { id }) => {
    await trx.insertInto("parcel").values({ id }).execute();
    await labels.put({ id }, { within: trx });
  }),
  prisma: withPrisma((lent) => new PrismaClient({ adapter: new PrismaPg(lent) }), async (tx, { id }) => {
    await tx.$executeRawUnsafe(INSERT, id);
    await labels.put({ id }, { within: tx });
  }),
  typeorm: withTypeOrm(dataSource, async (manager, { id }) => {
    await manager.query(INSERT, [id]);
    await labels.put({ id }, { within: manager });
  }),
  knex: withKnex(knex, async (trx, { id }) => {
    await trx("parcel").insert({ id });
    await labels.put({ id }, { within: trx });
  }),
};
for (const [id, handle] of Object.entries(handlers)) assert.equal(await new Consumer(pool, id, handle).process({ id }), "processed");
assert.deepEqual(await takeParcels(), Object.keys(handlers));
assert.deepEqual((await labels.poll(10)).map((it) => it.id).sort(), Object.keys(handlers).sort());

// The shutdown timeout cancels a handler, and gives its message back.
let wasAlive = false;
const stalling: Consumer = new Consumer(pool, "stalling", (_db, _message, signal) => {
  wasAlive = stalling.isAlive();
  process.kill(process.pid, "SIGTERM");
  return new Promise((resolve) => signal.addEventListener("abort", resolve));
}, policy);
await stalling.put({ id: "s" }, {});
await stalling.work(1, stopOnSignal({ logger }));
assert.deepEqual([wasAlive, stalling.isAlive(), lines.at(-1)], [true, false, "stopping"]);
assert.deepEqual(await stalling.poll(1).then((due) => due.map((it) => [it.id, it.attempts, it.alone])), [["s", 0, false]]);

await Promise.all([pool.end(), knex.destroy(), dataSource.destroy()]);
