import { after, beforeEach } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";
import { Consumer, type Message, type Policy } from "sequential-inbox";

export const pool = new pg.Pool();
after(() => pool.end());
beforeEach(() => pool.query("SELECT inbox.inbox_reset(); TRUNCATE ledger RESTART IDENTITY"));
console.warn = () => {};

export const INSERT = "INSERT INTO ledger (message_id) VALUES ($1)";

export const book = (db: pg.PoolClient, message: Message): Promise<unknown> => db.query(INSERT, [message.id]);

export function billing(handle: ConstructorParameters<typeof Consumer>[2], policy: Partial<Policy> = {}): Consumer {
  return new Consumer(pool, "billing", handle, policy);
}

export async function column(sql: string): Promise<unknown[]> {
  return (await pool.query({ text: sql, rowMode: "array" })).rows.flat();
}

export const ledger = (): Promise<unknown[]> => column("SELECT message_id FROM ledger ORDER BY entry");

export const lastError = async (): Promise<string> => String(await column("SELECT last_error FROM inbox.inbox_messages"));

export async function until(condition: string): Promise<void> {
  while (!(await column(`SELECT ${condition}`))[0]) await sleep(50);
}

export async function drain(consumer: Consumer): Promise<void> {
  for (let due; (due = await consumer.poll(10)).length > 0; ) {
    for (const message of due) await consumer.process(message);
  }
}
