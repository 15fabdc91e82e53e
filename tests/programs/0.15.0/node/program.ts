// Version 0.15.0 has added no public item. A handler calls another consumer directly, although its own call holds the
// pool's only permit. This uses the database of DATABASE_URL.

import assert from "node:assert/strict";
import pg from "pg";
import { Consumer, install } from "sequential-inbox";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 2 });
await install(pool);

const inner = new Consumer(pool, "inner", async () => {});
const outcomes: string[] = [];
const outer = new Consumer(pool, "outer", async (_, message) => void outcomes.push(await inner.process({ id: message.id })), {
  concurrency: 2,
});

assert.deepEqual(await outer.processBatch([{ id: "a" }, { id: "b" }]), ["processed", "processed"]);
assert.deepEqual(outcomes, ["processed", "processed"]);

await pool.end();
