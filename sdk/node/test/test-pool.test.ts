// An application's tests that run inside a transaction, and roll it back. The pool of support.ts is the witness.

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import pg from "pg";
import { testTransaction } from "pg-transactional-tests";
import { Consumer, type Handler } from "sequential-inbox";
import { book, column, connectionString, drain, INSERT, poolFor } from "./support.js";

/** Runs the body on a pool whose connection is inside a transaction, and then ends that connection. */
type SetUp = (t: TestContext, body: (own: pg.Pool) => Promise<void>) => Promise<void>;

const setUps: Record<string, SetUp> = {
  async "pg-transactional-tests"(_, body) {
    const own = new pg.Pool({ connectionString });
    testTransaction.start();
    await body(own).finally(() => testTransaction.close());
  },
  async "a fixture that lends its connection"(t, body) {
    const own = new pg.Pool({ connectionString });
    const client = await own.connect();
    await client.query("BEGIN");
    t.mock.method(client, "release", () => {});
    Object.assign(own, { connect: async () => client, query: client.query.bind(client) });
    await body(own).finally(() => client.end());
  },
};

const committed = (): Promise<unknown[]> => column("SELECT message_id FROM ledger UNION ALL SELECT 'claim' FROM inbox.inbox_claims");

const failsOnce: Handler = async (db, message) => {
  await db.query("BEGIN").then(() => book(db, { id: "nested" })).then(() => db.query("ROLLBACK"));
  await book(db, message);
  if (message.id === "bad" && message.attempts === 0) await db.query("SELECT 1 / 0");
};

for (const [name, setUp] of Object.entries(setUps)) {
  test(`with ${name}, a call commits nothing, and its error names the option`, async (t) => {
    await setUp(t, async (own) => {
      await own.query(INSERT, ["fixture"]);
      const consumer = new Consumer(own, "billing", book);
      await assert.rejects(consumer.process({ id: "a" }), /inside a transaction.* testPool/);
      await assert.rejects(consumer.put({ id: "b" }), /inside a transaction.* testPool/);
    });
    assert.deepEqual(await committed(), []);
  });

  test(`with ${name} and testPool, the calls work inside the test's transaction`, async (t) => {
    await setUp(t, async (own) => {
      await own.query(INSERT, ["fixture"]);
      const options = { testPool: true, backoffMs: 0, batchSize: 10, concurrency: 4, isolation: "repeatable read" } as const;
      const consumer = new Consumer(own, "billing", failsOnce, options);
      const outcomes = await consumer.processBatch(["a", "b", "c", "a", "bad"].map((id) => ({ id })));
      assert.deepEqual(outcomes, ["processed", "processed", "processed", "not_taken", "retry"]);
      await consumer.put({ id: "stored" });
      await drain(consumer);
      const { rows } = await own.query(`SELECT string_agg(message_id, ' ' ORDER BY message_id) AS ids,
        current_setting('idle_in_transaction_session_timeout') AS "limit" FROM ledger`);
      assert.deepEqual(rows, [{ ids: "a b bad c fixture stored", limit: "0" }]);
    });
    assert.deepEqual(await committed(), []);
  });
}

test("outside a transaction, testPool commits nothing either", async (t) => {
  const own = poolFor(t);
  const message = /no test has begun a transaction/;
  await assert.rejects(new Consumer(own, "billing", book, { testPool: true }).process({ id: "a" }), { code: "25P01", message });
  assert.deepEqual(await committed(), []);
});

test("if a hook of the pool begins transactions, testPool warns once, unless the runner says that this is a test", async (t) => {
  const own = poolFor(t).on("connect", (client) => void client.query("BEGIN"));
  const warnings: string[] = [];
  const options = { testPool: true, logger: { warn: (text: string) => void warnings.push(text) } };
  process.env.NODE_ENV = "test";
  assert.equal(await new Consumer(own, "tested", book, options).process({ id: "a" }), "processed");
  process.env.NODE_ENV = "production";
  for (const id of ["a", "b"]) assert.equal(await new Consumer(own, "hooked", book, options).process({ id }), "processed");
  assert.deepEqual(warnings, ["hooked: testPool is set, so nothing is committed"]);
});
