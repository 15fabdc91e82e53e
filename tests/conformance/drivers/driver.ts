// Drives consumer.ts with the line protocol that ../README.md describes. The build puts both in one folder.

import { createInterface } from "node:readline";
import pg from "pg";
import { Consumer, Permanent, Postpone, type Message } from "./consumer.js";

const HOUR_MS = 3_600_000;

const pool = new pg.Pool();

async function handle(name: string, db: pg.PoolClient, m: Message): Promise<void> {
  const [id, context, type] = [m.id, m.context, m.type].map((it) => it?.replaceAll("\0", "\ufffd"));
  const payload = typeof m.payloadText === "string" ? Buffer.from(m.payloadText) : m.payload;
  const values = [name, id, context, payload, type, m.position, m.headers, m.messageKey];
  const fault: string = (await db.query("SELECT effect($1, $2, $3, $4, $5, $6, $7, $8)", values)).rows[0].effect;
  if (fault === "swallow") await db.query("SELECT 1 / 0").catch(() => {});
  if (fault === "commit" || fault === "rollback") await db.query(fault);
  if (fault === "abort") await Promise.reject();
  if (fault === "permanent") throw new Permanent("the handler refused");
  if (fault === "postpone") throw new Postpone(HOUR_MS);
  if (fault === "crash") process.kill(process.pid, "SIGKILL");
  // Node's own errors have a code too, which is no SQLSTATE.
  if (fault === "raise") throw Object.assign(new Error(`the handler failed € ${payload} \0`), { code: "ECONNRESET" });
  if (fault === "idle") {
    const ended = new Promise<void>((resolve) => db.once("end", resolve));
    await db.query("SET LOCAL idle_in_transaction_session_timeout = 1");
    await ended;
  }
}

const consumers: Record<string, Consumer> = {};
const consumer = (name: string): Consumer => (consumers[name] ??= new Consumer(pool, name, handle.bind(null, name)));

const commands: Record<string, (name: string, m: Message) => Promise<unknown>> = {
  deliver: (name, m) => consumer(name).process(m),
  deliver_text: (name, m) => consumer(name).process({ ...m, payload: undefined, payloadText: String(m.payload) }),
  put: (name, m) => consumer(name).put(m),
  async drain(name) {
    for (let due; (due = await consumer(name).poll(10)).length > 0; ) {
      for (const m of due) await consumer(name).process(m);
    }
  },
  async work(name) {
    const policy = { maxAttempts: 5, backoffMs: HOUR_MS, leaseMs: 5000 };
    void new Consumer(pool, name, handle.bind(null, name), policy).work(3).then(() => process.exit());
  },
  autocommit: (name, m) => pool.query("SELECT inbox.inbox_take($1, $2, NULL, NULL)", [name, m.id]),
  migrate: (_, m) => pool.query(String(m.payload)),
};

for await (const line of createInterface({ input: process.stdin })) {
  const [command, ...words] = line.split(" ");
  const fields = words.map((it) => (it === "-" ? null : Buffer.from(it, "hex")));
  const [name, id, context, , type, position, headers] = fields.map((it) => it && it.toString());
  const message = { id, context, payload: fields[3], type, position, headers: JSON.parse(headers ?? "null"), messageKey: fields[7] };
  console.log(await commands[command](name ?? "", message).then(() => "ok", (error) => `error ${JSON.stringify(String(error))}`));
}
await pool.end();
