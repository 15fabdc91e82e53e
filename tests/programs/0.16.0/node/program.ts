// Version 0.16.0 has added no public item. With `concurrency`, the messages of each context still run in their order,
// and a duplicate does not run. This uses the database of DATABASE_URL.

import assert from "node:assert/strict";
import pg from "pg";
import { Consumer, install } from "sequential-inbox";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 3 });
await install(pool);
await pool.query("SELECT inbox.inbox_declare_sequence('ordered', ordering => 'arrival')");

const handled: unknown[] = [];
const ordered = new Consumer(pool, "ordered", async (_, message) => void handled.push(message.id), { concurrency: 2 });

const outcomes = await ordered.processBatch(["a", "b", "a"].map((id) => ({ id, context: "order-1" })));
assert.deepEqual(outcomes, ["processed", "processed", "not_taken"]);
assert.deepEqual(handled, ["a", "b"]);

await pool.end();
