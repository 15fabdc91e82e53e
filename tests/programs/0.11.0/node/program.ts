// Version 0.11.0 has added the option concurrency. This uses it in the database of DATABASE_URL.

import assert from "node:assert/strict";
import pg from "pg";
import { Consumer, install, type Policy } from "sequential-inbox";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
await install(pool);
await pool.query("SELECT inbox.inbox_declare_sequence('concurrent', ordering => 'arrival')");

let overtake = (): void => {};
const overtaken = new Promise<void>((resolve) => (overtake = resolve));
const handled: unknown[] = [];
const policy: Partial<Policy> = { concurrency: 2, timeoutMs: 60_000 };
const consumer = new Consumer(pool, "concurrent", async (_, { id }) => {
  if (id === "a1") await overtaken;
  handled.push(id);
  if (id === "b2") overtake();
}, policy);

// Context b overtakes a, each keeps its order, and so do the outcomes.
const outcomes = await consumer.processBatch(["a1", "a1", "b1", "a2", "b2"].map((id) => ({ id, context: id[0] })));
assert.deepEqual(outcomes, ["processed", "not_taken", "processed", "processed", "processed"]);
assert.deepEqual(handled, ["b1", "b2", "a1", "a2"]);

await pool.end();
