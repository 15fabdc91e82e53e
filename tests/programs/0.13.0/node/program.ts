// Version 0.13.0 has added the option about, and calls of a bulk handler with a list. This uses the database of DATABASE_URL.

import assert from "node:assert/strict";
import pg from "pg";
import { bulk, Consumer, install, Permanent, Postpone, type Message } from "sequential-inbox";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
await install(pool);

const calls: string[] = [];
const handler = bulk(async (_, messages) => {
  calls.push(messages.map((it) => it.id).join(" "));
  for (const about of messages) {
    if (about.id === "bad") throw new Permanent("refused", { about, cause: new Error("the reason") });
    if (about.id === "early") throw new Postpone(3_600_000, { about });
  }
});
const consumer = new Consumer(pool, "hinted", handler);
const listOf = (ids: string): Message[] => ids.split(" ").map((id) => ({ id }));

// The named message runs by itself, between the lists before it and behind it.
const outcomes = await consumer.processBatch(listOf("a b bad c d"));
assert.deepEqual(outcomes, ["processed", "processed", "dead_letter", "processed", "processed"]);
assert.deepEqual(calls.splice(0), ["a b bad c d", "a b", "bad", "c d"]);
assert.deepEqual(await consumer.processBatch(listOf("early e f")), ["postponed", "processed", "processed"]);
assert.deepEqual(calls.splice(0), ["early e f", "early", "e f"]);

// The result of bulk() takes a list.
const db = await pool.connect();
await handler(db, listOf("x y")).finally(() => db.release());
assert.deepEqual(calls, ["x y"]);

await pool.end();
