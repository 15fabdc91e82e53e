// Drives consumer.ts with the line protocol that ../README.md describes. The build puts both in one folder.

import { createInterface } from "node:readline";
import pg from "pg";
import { drain, processMessage, type Handler, type Message } from "./consumer.js";

const pool = new pg.Pool().on("error", console.error);

const handle: Handler = async (db, m) => {
  const [id, context, type] = [m.id, m.context, m.type].map((it) => it?.replaceAll("\0", "\ufffd"));
  const values = [m.consumer, id, context, m.payload, type, m.position];
  const fault: string = (await db.query("SELECT effect($1, $2, $3, $4, $5, $6)", values)).rows[0].effect;
  if (fault === "swallow") await db.query("SELECT 1 / 0").catch(() => {});
  if (fault === "commit" || fault === "rollback") await db.query(fault);
  if (fault === "crash") process.kill(process.pid, "SIGKILL");
  // Node's own errors have a code too, which is no SQLSTATE.
  if (fault === "raise") throw Object.assign(new Error("the handler failed \0"), { code: "ECONNRESET" });
  if (fault === "idle") {
    const ended = new Promise<void>((resolve) => db.once("end", resolve));
    await db.query("SET LOCAL idle_in_transaction_session_timeout = 1");
    await ended;
  }
};

const commands: Record<string, (m: Message) => Promise<unknown>> = {
  deliver: (m) => processMessage(pool, m, handle),
  drain: (m) => drain(pool, m.consumer, handle),
  autocommit: (m) => pool.query("SELECT inbox.inbox_take($1, $2, NULL, NULL)", [m.consumer, m.id]),
  migrate: (m) => pool.query(String(m.payload)),
};

for await (const line of createInterface({ input: process.stdin })) {
  const [command, ...words] = line.split(" ");
  const fields = words.map((it) => (it === "-" ? null : Buffer.from(it, "hex")));
  const [consumer, id, context, , type, position] = fields.map((it) => it && it.toString());
  const message = { consumer: consumer ?? "", id, context, payload: fields[3], type, position };
  console.log(await commands[command](message).then(() => "ok", (error) => `error ${JSON.stringify(String(error))}`));
}
await pool.end();
