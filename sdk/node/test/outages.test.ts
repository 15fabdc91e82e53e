// Outages and deadlines. A test makes a deadline pass by calling its timer.

import "./mockable-timers.js";
import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import pg from "pg";
import { Consumer } from "sequential-inbox";
import { billing, book, column, lastError, ledger, pool, poolFor, until, workUntil } from "./support.js";

type Interceptor = (text: string, send: () => Promise<unknown>, client: pg.PoolClient) => Promise<unknown>;

/** Returns a pool whose queries pass through `intercept`. */
function interceptedPool(t: TestContext, intercept: Interceptor): pg.Pool {
  return poolFor(t).on("connect", (client) => {
    const { query } = client;
    const replacement = (...args: [string | { text: string }]): Promise<unknown> =>
      intercept(typeof args[0] === "string" ? args[0] : args[0].text, () => Reflect.apply(query, client, args), client);
    Object.assign(client, { query: replacement });
  });
}

/** Returns a function that an interceptor calls to learn its statement's deadline, or to let that pass. */
function watchDeadlines(t: TestContext): () => { ms: number; pass(): void } | undefined {
  let last: { ms: number; pass(): void } | undefined;
  const { setTimeout: set } = globalThis;
  t.mock.method(globalThis, "setTimeout", (pass: () => void, ms: number) => {
    last = { ms, pass };
    queueMicrotask(() => (last = undefined));
    return set(pass, ms);
  });
  return () => last;
}

const stored = (): Promise<unknown[]> => column("SELECT attempts FROM inbox.inbox_messages");

test("a failed COMMIT is rolled back, because Pgpool-II would refuse the next BEGIN", async (t) => {
  const sent: string[] = [];
  const consumer = new Consumer(interceptedPool(t, (text, send) => {
    sent.push(...(text.match(/^(BEGIN|COMMIT|ROLLBACK)/g) ?? []));
    return send();
  }), "billing", (db) => db.query("CREATE TABLE twice (n integer UNIQUE INITIALLY DEFERRED); INSERT INTO twice VALUES (1), (1)"));
  assert.deepEqual([await consumer.process({ id: "m" }), sent], ["retry", ["BEGIN", "COMMIT", "ROLLBACK", "BEGIN", "COMMIT"]]);
});

test("a tracer can add a varying comment to each query", async (t) => {
  let count = 0;
  const traced = poolFor(t, { max: 1 }).on("connect", (client) => {
    const query = client.query.bind(client);
    const tag = (it: pg.QueryConfig): pg.QueryConfig => ({ ...it, text: `${it.text} /* ${count++} */` });
    Object.assign(client, { query: (it: string | pg.QueryConfig, values?: unknown[]) => query(tag(typeof it === "string" ? { text: it } : it), values) });
  });
  const outcomes = await new Consumer(traced, "billing", book).processBatch([1, 2, 3, 4].map((id) => ({ id })));
  assert.deepEqual(outcomes, Array(4).fill("processed"));
});

test("a take that the driver refuses on a healthy connection is no outage", async (t) => {
  const refusing = interceptedPool(t, (text, send) => (text.includes("inbox_take") ? Promise.reject(new Error("refused")) : send()));
  const consumer = new Consumer(refusing, "billing", book);
  await assert.rejects(consumer.process({ id: "from the broker" }), /refused/);
  await consumer.put({ id: "stored" });
  assert.deepEqual([await consumer.processBatch(await consumer.poll(1)), await stored()], [["retry"], [1]]);
});

test("a take that the driver stops waiting for is postponed, although its connection survives", async (t) => {
  const hasty = interceptedPool(t, (text, send) => {
    const answer = send();
    return text.includes("inbox_take") ? Promise.reject(new Error("Query read timeout")) : answer;
  });
  assert.deepEqual([await new Consumer(hasty, "billing", book).process({ id: "m" }), await stored()], ["postponed", [0]]);
});

test("a session that ends right after its login does not end the process", async (t) => {
  const own = poolFor(t);
  // Like a further message in the same packet, this comes before any promise is resolved.
  own.once("acquire", ({ connection }) => process.nextTick(() => connection.emit("errorMessage", new Error("terminating connection"))));
  await new Consumer(own, "billing", book).put({ id: "m" });
  assert.deepEqual(await stored(), [0]);
});

test("a handler's own write in a read-only transaction is its failure", async () => {
  const consumer = billing((db, message) => db.query("SET TRANSACTION READ ONLY").then(() => book(db, message)));
  assert.deepEqual([await consumer.process({ id: "m" }), await stored()], ["retry", [1]]);
});

const endings: Record<string, [(db: pg.PoolClient) => Promise<unknown>, RegExp]> = {
  "between two queries": [
    (db) => new Promise<void>((resolve) => db.once("end", resolve).query("SET LOCAL idle_in_transaction_session_timeout = 1")),
    /idle-in-transaction/,
  ],
  "in a query whose error is swallowed": [(db) => db.query("SELECT pg_terminate_backend(pg_backend_pid())").catch(() => {}), /administrator/],
};
for (const [name, [end, reason]] of Object.entries(endings)) {
  test(`the error says why the server has ended the session ${name}`, async () => {
    assert.equal(await billing((db, message) => end(db).then(() => book(db, message))).process({ id: "m" }), "retry");
    assert.match(await lastError(), reason);
  });
}

test("a COMMIT that misses its deadline is not cancelled, and the next gets twice as long", async (t) => {
  const [deadline, deadlines] = [watchDeadlines(t), [] as unknown[]];
  const blocker = await pool.connect();
  t.after(() => blocker.release(true));
  await blocker.query(`
    SELECT pg_advisory_lock(1);
    CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER wait AFTER INSERT ON inbox.sequenced_message INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait()`);
  t.after(() => pool.query("DROP FUNCTION wait CASCADE"));
  const cancel = t.mock.method(pg.Connection.prototype as unknown as { connect(): void }, "connect");
  const consumer = new Consumer(interceptedPool(t, async (text, send) => {
    const timer = deadline();
    const answer = send();
    if (text === "COMMIT" && deadlines.push(timer?.ms) === 1) {
      await until("EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted)");
      cancel.mock.resetCalls();
      timer?.pass();
      await answer.catch(() => {});
      deadlines.push(`${cancel.mock.callCount()} cancel requests`);
      await blocker.query("SELECT pg_advisory_unlock(1)");
    }
    return answer;
  }), "billing", book);
  for (const id of ["first", "second"]) await consumer.put({ id });
  assert.deepEqual(deadlines, [40_000, "0 cancel requests", 80_000, 40_000]);
});

test("the pool's query_timeout does not abandon a COMMIT", async (t) => {
  const hasty = poolFor(t, { query_timeout: 77_777 });
  const timers = t.mock.method(globalThis, "setTimeout");
  for (const id of ["a", "b"]) await new Consumer(hasty, "billing", book).put({ id });
  assert.equal(timers.mock.calls.filter((it) => it.arguments[1] === 77_777).length, 4, "only BEGIN and inbox_put have it");
});

test("a statement that was answered while the event loop was blocked has met its deadline", async (t) => {
  const consumer = new Consumer(interceptedPool(t, (text, send) => {
    const answer = send();
    if (text === "BEGIN") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10_500);
    return answer;
  }), "billing", book);
  assert.equal(await consumer.process({ id: "m" }), "processed");
});

test("a poll's deadline doubles while polls miss it", async (t) => {
  const [deadline, deadlines] = [watchDeadlines(t), [] as unknown[]];
  const consumer = new Consumer(interceptedPool(t, (text, send, client) => {
    const timer = deadline();
    if (!text.includes("inbox_poll") || deadlines.push(timer?.ms) > 2) return send();
    timer?.pass();
    return new Promise((_, reject) => client.once("end", reject));
  }), "billing", book, { leaseMs: 5000 });
  for (let count = 0; count < 4; count++) await consumer.poll(1).catch(() => {});
  assert.deepEqual(deadlines, [15_000, 30_000, 60_000, 15_000]);
});

/**
 * Returns a pool whose first sessions fail in one function, as after an update of the extension that has changed its
 * symbol. The error is the server's own, for a symbol that a loaded library lacks.
 */
async function outdatedPool(t: TestContext, name: string): Promise<pg.Pool> {
  await pool.query(`
    CREATE OR REPLACE FUNCTION renamed() RETURNS void LANGUAGE c AS 'plpgsql', 'plpgsql_call_handler';
    UPDATE pg_proc SET prosrc = 'no_such_symbol' WHERE proname = 'renamed'`);
  const old = new Set<pg.PoolClient>();
  const own = interceptedPool(t, (text, send, client) => (old.has(client) && text.includes(`.${name}(`) ? client.query("SELECT renamed()") : send()));
  for (const client of await Promise.all([own.connect(), own.connect()])) old.add(client);
  for (const client of old) client.release();
  return own;
}

for (const name of ["inbox_poll", "inbox_take", "inbox_put", "inbox_done"]) {
  test(`a session whose library lacks ${name} is replaced, and no message uses an attempt`, async (t) => {
    await billing(book).put({ id: "m" });
    const consumer: Consumer = new Consumer(await outdatedPool(t, name), "billing", async (db, { id, attempts }) => {
      if (id === "m") await consumer.put({ id: "next" }, { within: db });
      await book(db, { id: `${id} after ${attempts} attempts` });
    }, { backoffMs: 0 });
    await workUntil(consumer, 1, "(SELECT count(*) = 2 FROM ledger) OR EXISTS (SELECT FROM inbox.inbox_dead_letters)");
    assert.deepEqual(await ledger(), ["m after 0 attempts", "next after 0 attempts"]);
  });
}

test("a handler's own missing symbol is its failure", async (t) => {
  const consumer = new Consumer(await outdatedPool(t, "none"), "billing", (db) => db.query("SELECT renamed()"));
  assert.deepEqual([await consumer.process({ id: "m" }), await stored()], ["retry", [1]]);
  assert.match(await lastError(), /no_such_symbol/);
});

test("a schema without the inbox's functions still ends the workers", async () => {
  await assert.rejects(billing(book, { schema: "pg_catalog" }).work(1), /not installed/);
});
