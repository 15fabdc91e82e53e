// Uses every public item and type of version 0.7.0, in the database of DATABASE_URL.

import assert from "node:assert/strict";
import pg from "pg";
import { Consumer, install, Permanent, Postpone, stopOnSignal } from "sequential-inbox";
import type { Delivery, Handler, Message, Outcome, Policy } from "sequential-inbox";

const schema = process.env.EDITION === "extension" ? "inbox" : "orders inbox"; // the extension allows no second inbox
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
await install(pool);
await install(pool, { schema });
await pool.query(`SELECT "${schema}".inbox_declare_sequence('orders', ordering => 'position')`);
await pool.query("CREATE TABLE shipment (n serial, id text)");

const shortest: Policy = { maxAttempts: 2, backoffMs: 0, leaseMs: 600_000 };
const policy: Policy = { ...shortest, timeoutMs: 600_000 };
const seen: Message[] = [];
let onShipped = (): void => {};

const ship: Handler = async (db: pg.PoolClient, message: Message, signal?: AbortSignal) => {
  signal?.throwIfAborted();
  if (message.payloadText === "refuse") throw new Permanent("no such item", { cause: new Error("404") });
  if (message.payloadText === "later") throw new Postpone(3_600_000);
  if (message.payloadText === "flaky" && message.attempts === 0) throw new Error("503");
  await db.query("INSERT INTO shipment (id) VALUES ($1)", [message.id]);
  seen.push(message);
  onShipped();
};
const orders = new Consumer(pool, "orders", ship, { ...policy, schema });

// A sixth outcome would not compile.
const deliveries: Record<Outcome, Delivery> = {
  processed: { id: 1, context: 1n, position: 1, payload: new Uint8Array([1]), messageKey: new Uint8Array([2]) },
  not_taken: { id: 2n, context: 2, position: 2n, payload: null, type: null, headers: null, messageKey: null },
  retry: { id: "3", context: "2", position: "1", payloadText: "flaky", type: "placed", headers: { trace: "t" } },
  postponed: { id: "4", context: "4", position: 1, payloadText: "later" },
  dead_letter: { id: "5", context: "5", position: 1, payloadText: "refuse" },
};
for (const [outcome, delivery] of Object.entries(deliveries)) assert.equal(await orders.process(delivery), outcome);
assert.deepEqual([seen[0].payload, seen[0].messageKey], [Buffer.from([1]), Buffer.from([2])]);

const [polled]: Message[] = await orders.poll(10);
const expected: Required<Message> = {
  id: "3",
  context: "2",
  payload: Buffer.from("flaky"),
  payloadText: "flaky",
  type: "placed",
  position: "1",
  messageKey: null,
  headers: { trace: "t" },
  attempts: 1,
  alone: false,
  messageId: String(polled.messageId),
};
assert.deepEqual(polled, expected);
assert.equal(await orders.process(polled), "processed");

// Each way to stop the workers, after one more message.
const controller = new AbortController();
onShipped = () => controller.abort();
await orders.work(1, controller.signal);

onShipped = () => process.kill(process.pid, "SIGTERM");
const stored: void = await orders.put({ id: "6", context: "6", position: 1, payloadText: "{}" });
assert.equal(stored, undefined);
const stop: AbortSignal = stopOnSignal();
await orders.work(2, stop);

await orders.put({ id: "7", context: "7", position: 1 });
await orders.work();
assert.deepEqual((await pool.query("SELECT id FROM shipment ORDER BY n")).rows.map((it) => it.id), ["1", "3", "2", "6", "7"]);

// A handler can demand the signal.
const hang = (_db: pg.PoolClient, _message: Message, signal: AbortSignal): Promise<unknown> =>
  new Promise((resolve) => signal.addEventListener("abort", resolve));
assert.equal(await new Consumer(pool, "slow", hang, { timeoutMs: 1 }).process({ id: "8" }), "retry");
assert.equal(await new Consumer(pool, "plain", async () => {}).process({ id: null }), "dead_letter");

const errors: Error[] = [new Permanent(), new Postpone(0)];
assert.deepEqual([errors.map((it) => it.name), new Postpone(0).delayMs], [["Permanent", "Postpone"], 0]);
await pool.end();
