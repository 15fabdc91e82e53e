// Version 0.14.0 has added the option testPool, and the call in ../kafka. This uses the database of DATABASE_URL.

import assert from "node:assert/strict";
import pg from "pg";
import { Consumer, install } from "sequential-inbox";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 1, idleTimeoutMillis: 0 });
await install(pool);

const calls: unknown[] = [];
const consumer = new Consumer(pool, "tested", async (_, message) => void calls.push(message.id), { testPool: true });

// Each test's rollback also removes the claim.
for (const _ of ["first test", "second test"]) {
  await pool.query("BEGIN");
  assert.deepEqual(await consumer.processBatch([{ id: "a" }, { id: "a" }]), ["processed", "not_taken"]);
  await pool.query("ROLLBACK");
}
assert.deepEqual(calls, ["a", "a"]);

await pool.end();
