// Prepared statements, and the round trips of one message.

import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import pg from "pg";
import { Consumer } from "sequential-inbox";
import { pathOf } from "./internals.js";
import { book, connectionString, drain, ledger, node } from "./support.js";

function poolOfOne(t: TestContext): pg.Pool {
  const own = new pg.Pool({ connectionString, max: 1, idleTimeoutMillis: 0 });
  t.after(() => own.end());
  return own;
}

async function processAll(consumer: Consumer, ids: string): Promise<void> {
  for (const id of ids) assert.equal(await consumer.process({ id }), "processed");
}

const prepared = async (own: pg.Pool): Promise<number> => (await own.query("SELECT FROM pg_prepared_statements")).rowCount ?? 0;

test("on a direct connection, a message has four statements of ours, and its take is prepared", async (t) => {
  const own = poolOfOne(t);
  const counts = { readyForQuery: 0, commandComplete: 0, parseComplete: 0 };
  const events = ["readyForQuery", "commandComplete", "parseComplete"] as const;
  own.on("connect", ({ connection }) => events.forEach((it) => connection.on(it, () => counts[it]++)));
  const consumer = new Consumer(own, "billing", async () => {});
  await processAll(consumer, "ab");
  for (const it of events) counts[it] = 0;
  await processAll(consumer, "c");
  assert.deepEqual(counts, { readyForQuery: 4, commandComplete: 4, parseComplete: 0 });
});

test("nothing is prepared behind a pooler, which makes the process id up", async (t) => {
  const own = poolOfOne(t).on("connect", (client) => Object.assign(client, { processID: -7 }));
  await processAll(new Consumer(own, "billing", book), "abc");
  assert.equal(await prepared(own), 0);
});

for (const reset of ["DISCARD ALL", "DEALLOCATE ALL"]) {
  test(`the application can send ${reset}`, async (t) => {
    const own = poolOfOne(t);
    const consumer = new Consumer(own, "billing", book);
    await processAll(consumer, "ab");
    assert.equal(await prepared(own), 1);
    await own.query(reset);
    await processAll(consumer, "cd");
  });
}

test("a statement that vanishes without notice costs no attempt, and is not prepared again", async (t) => {
  const own = poolOfOne(t);
  const consumer = new Consumer(own, "billing", book);
  await processAll(consumer, "ab");
  await own.query("DO $$ BEGIN EXECUTE 'DEALLOCATE ALL'; END $$");
  assert.equal(await consumer.process({ id: "c" }), "postponed");
  await processAll(consumer, "de");
  while ((await ledger()).length < 5) await drain(consumer);
  assert.equal(await prepared(own), 0);
});

test("BEGIN stays a query of its own if pg's method was wrapped before the package was loaded", async () => {
  const canJoinBegin = (setUp: string): Promise<string> => text(node("-e", `
    const pg = require("pg"), { query } = pg.Client.prototype;
    ${setUp}
    const client = Object.assign(new pg.Client(), { processID: 7, readyForQuery: true });
    const session = require(${JSON.stringify(pathOf("inbox/session"))}).Session.of({}, client);
    require("node:perf_hooks").performance.now = () => 0;
    session.noteAnswer("7");
    console.log(String(session.canJoinBegin));`).stdout);
  const wrap = "pg.Client.prototype.query = function (...args) { return query.apply(this, args); };";
  assert.deepEqual([await canJoinBegin(""), await canJoinBegin(wrap)], ["true\n", "false\n"]);
});
