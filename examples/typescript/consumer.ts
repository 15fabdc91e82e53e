// A consumer with pg. Give the pool an "error" listener, or a lost idle connection ends the process.

import type { DatabaseError, Pool, PoolClient } from "pg";

const MESSAGE = `$1, $2, $3, $4, type => $5, "position" => $6`;
const TAKE = `SELECT inbox.inbox_take(${MESSAGE}) AS taken`;
const FAIL = `SELECT inbox.inbox_record_failure(${MESSAGE}, error => $7, sqlstate => $8)`;
const POLL = "SELECT $1::text AS consumer, * FROM inbox.inbox_poll($1, max_messages => 10)";

export interface Message {
  consumer: string;
  id: string | null;
  context: string | null;
  payload: Buffer | null;
  type?: string | null;
  position?: string | null; // pg represents a bigint as a string
}

export type Handler = (db: PoolClient, message: Message) => Promise<void>;

// PostgreSQL rejects text with a NUL character.
const values = (m: Message, ...more: unknown[]): unknown[] =>
  [m.consumer, m.id, m.context, m.payload, m.type, m.position, ...more]
    .map((it) => (typeof it === "string" ? it.replaceAll("\0", "\ufffd") : it));

async function transaction<T>(pool: Pool, work: (db: PoolClient) => Promise<T>): Promise<T> {
  let isDead = false;
  const markDead = (): boolean => (isDead = true);
  const db = (await pool.connect()).on("error", markDead);
  try {
    await db.query("BEGIN");
    const result = await work(db);
    await db.query("COMMIT");
    return result;
  } catch (error) {
    await db.query("ROLLBACK").catch(markDead);
    throw error;
  } finally {
    db.off("error", markDead).release(isDead);
  }
}

/** Acknowledge the message if this resolves. If it rejects, repeat it before the next message. */
export async function processMessage(pool: Pool, message: Message, handle: Handler): Promise<void> {
  await transaction(pool, async (db) => {
    if (!(await db.query(TAKE, values(message))).rows[0].taken) return;
    await handle(db, message);
    await db.query("SELECT inbox.inbox_done()");
  }).catch((error?: DatabaseError) =>
    transaction(pool, (db) => db.query(FAIL, values(message, String(error), error?.code))));
}

/** Processes stored messages until none is due. Call it every second, also after an error. */
export async function drain(pool: Pool, consumer: string, handle: Handler): Promise<void> {
  for (;;) {
    const { rows } = await transaction(pool, (db) => db.query<Message>(POLL, [consumer]));
    if (rows.length === 0) return;
    for (const message of rows) await processMessage(pool, message, handle);
  }
}
