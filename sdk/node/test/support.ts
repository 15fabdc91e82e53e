// Gives each test file a database of its own, on the server of DATABASE_URL. EDITION=extension uses the extension.

import assert from "node:assert/strict";
import { spawn, type ChildProcessWithoutNullStreams } from "node:child_process";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { after, beforeEach, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";
import { Consumer, install, type Message } from "sequential-inbox";

const url = new URL(process.env.DATABASE_URL ?? assert.fail("set DATABASE_URL, with a role that can create databases"));
const server = new pg.Pool({ connectionString: url.href });
const database = `sdk_node_${randomUUID().replaceAll("-", "")}`;
await server.query(`CREATE DATABASE ${database} TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'`);
url.pathname = database;

export const connectionString = url.href;
export const pool = new pg.Pool({ connectionString }).on("error", () => {}); // DROP DATABASE can overtake end()
after(async () => {
  await pool.end();
  await server.query(`DROP DATABASE ${database} WITH (FORCE)`);
  await server.end();
});
if (process.env.EDITION === "extension") await pool.query("CREATE SCHEMA inbox; CREATE EXTENSION sequential_inbox SCHEMA inbox");
await install(pool);
await pool.query(readFileSync("../../../../examples/setup.sql", "utf8"));
beforeEach(() => pool.query("SELECT inbox.inbox_reset(); TRUNCATE ledger RESTART IDENTITY"));
console.warn = () => {};

/** Returns another pool on this file's database, which ends with the test. */
export function poolFor(t: TestContext, config: pg.PoolConfig = {}): pg.Pool {
  const own = new pg.Pool({ connectionString, ...config });
  t.after(() => own.end());
  return own;
}

export const INSERT = "INSERT INTO ledger (message_id) VALUES ($1)";

export const book = (db: pg.PoolClient, message: Message): Promise<unknown> => db.query(INSERT, [message.id]);

type Arguments = ConstructorParameters<typeof Consumer>;

export function billing(handle: Arguments[2], options: Arguments[3] = {}): Consumer {
  return new Consumer(pool, "billing", handle, options);
}

export async function column(sql: string): Promise<unknown[]> {
  return (await pool.query({ text: sql, rowMode: "array" })).rows.flat();
}

export const ledger = (): Promise<unknown[]> => column("SELECT message_id FROM ledger ORDER BY entry");

export const lastError = async (): Promise<string> => String(await column("SELECT last_error FROM inbox.inbox_messages"));

export async function until(condition: string): Promise<void> {
  const end = Date.now() + 120_000;
  while (!(await column(`SELECT ${condition}`))[0]) {
    assert(Date.now() < end, `it never became true: ${condition}`);
    await sleep(50);
  }
}

export async function workUntil(consumer: Consumer, concurrency: number, condition: string): Promise<void> {
  const stop = new AbortController();
  await Promise.all([consumer.work(concurrency, stop.signal), until(condition).finally(() => stop.abort())]);
}

export function memoryLogger(): { lines: string[]; warn(line: string): void } {
  return { lines: [], warn(line) { this.lines.push(line); } };
}

export async function drain(consumer: Consumer): Promise<void> {
  for (let due; (due = await consumer.poll(10)).length > 0; ) {
    for (const message of due) await consumer.process(message);
  }
}

export function node(...args: string[]): ChildProcessWithoutNullStreams {
  return spawn(process.execPath, args, { env: { ...process.env, DATABASE_URL: connectionString }, timeout: 120_000, killSignal: "SIGKILL" });
}
