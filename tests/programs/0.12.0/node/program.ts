// Version 0.12.0 has added bulk handlers. This uses one in the database of DATABASE_URL.

import assert from "node:assert/strict";
import pg from "pg";
import { bulk, Consumer, install, Permanent, type Handler, type Message } from "sequential-inbox";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
await install(pool);
await pool.query("SELECT inbox.inbox_declare_sequence('lists', ordering => 'arrival'); CREATE TABLE listed (entry serial, ids text)");

const writeAll: Handler<Message[]> = async (db, messages) => {
  const ids = messages.map((it) => it.id);
  await db.query("INSERT INTO listed (ids) VALUES ($1)", [ids.join(" ")]);
  if (ids.includes("b2")) throw new Permanent("refused", { cause: new Error("the reason") });
};
const handlers = { lists: bulk(writeAll) };
const consumer = new Consumer(pool, "lists", handlers.lists, { batchSize: 100 });
const deliver = (...ids: string[]): Promise<string[]> => consumer.processBatch(ids.map((id) => ({ id, context: id[0] })));

// A list has no duplicates, and only its bad message fails.
assert.deepEqual(await deliver("a1", "a1", "b1"), ["processed", "not_taken", "processed"]);
assert.deepEqual(await deliver("a2", "b2", "b3"), ["processed", "dead_letter", "not_taken"]);

// The result of bulk() is a Handler. Behind a wrapper, it gets lists of one.
const inner: Handler = handlers.lists;
const wrapper: Handler = (db, message) => inner(db, message);
handlers.lists = wrapper;
await new Consumer(pool, "wrapped", handlers.lists).processBatch([{ id: "x" }, { id: "y" }]);

const { rows } = await pool.query("SELECT ids FROM listed ORDER BY entry");
assert.deepEqual(rows.map((it) => it.ids), ["a1 b1", "a2", "x", "y"]);

await pool.end();
