// Refuses two handlers under one consumer's name. A poll returns all due messages of that name, so each handler would
// get messages that are meant for the other. Two closures with the same code count as two handlers, because we cannot see
// what they have captured, such as a tenant.

import { Client, type Pool } from "pg";
import type { Settings } from "../processing/policy.js";

interface Working {
  pool: Pool;
  settings: Settings;
  handlerParts: object[];
  stop: AbortSignal;
}

const working = new Set<Working>();

/** Throws if another handler works under this name. Returns a function that releases the name. */
export function reserveName(ours: Working): () => void {
  if (ours.settings.testPool) return () => {}; // no other test sees the messages of this one's transaction
  if ([...working].some((it) => !it.stop.aborted && !isSameHandler(it, ours) && isSameConsumer(it, ours))) {
    const advice = "give each handler its own name, or dispatch by type in one handler. For more workers, reuse the same function";
    throw new Error(`another handler already works as the consumer ${JSON.stringify(ours.settings.name)}: ${advice}`);
  }
  working.add(ours);
  return () => working.delete(ours);
}

function isSameHandler({ handlerParts: a }: Working, { handlerParts: b }: Working): boolean {
  return a.length === b.length && a.every((it, index) => it === b[index]);
}

function isSameConsumer(a: Working, b: Working): boolean {
  return a.settings.name === b.settings.name && a.settings.schema === b.settings.schema && databaseOf(a.pool) === databaseOf(b.pool);
}

/**
 * Identifies the pool's database. The user and the options count, because a pooler can route by them. If the pool has
 * the option `stream`, its address says nothing, and it equals only itself.
 */
function databaseOf(pool: Pool): string | Pool {
  if (!pool.options || pool.options.stream) return pool;
  const { host, port, database, user } = new Client(pool.options); // it resolves the URL and the defaults, without connecting
  return JSON.stringify([host, port, database, user, pool.options.options]);
}
