// Refuses two handlers under one consumer's name. A poll returns all due messages of that name, so each handler would
// get messages that are meant for the other.

import { Client, type Pool } from "pg";
import { warn } from "../inbox/log.js";
import type { Settings } from "../processing/policy.js";

interface Working {
  pool: Pool;
  settings: Settings;
  handle: object;
  stop: AbortSignal;
}

const working = new Set<Working>();

/** Throws if another handler works under this name. Returns a function that releases the name. */
export function reserveName(ours: Working): () => void {
  const rivals = [...working].filter((it) => it.handle !== ours.handle && !it.stop.aborted && isSameConsumer(it, ours));
  const advice = "give each handler its own name, or dispatch by type in one handler";
  if (rivals.some((it) => codeOf(it.handle) !== codeOf(ours.handle))) {
    throw new Error(`another handler already works as the consumer ${JSON.stringify(ours.settings.name)}: ${advice}`);
  }
  // Two closures with the same code may be the same handler, made in a loop. We cannot see what they have captured, so
  // we only warn.
  if (rivals.length > 0) warn(ours.settings, `two functions work under this name, and share its messages. If they differ, ${advice}`);
  working.add(ours);
  return () => working.delete(ours);
}

/** Returns a function's source, or the name of a bound function, which shows no source. */
function codeOf(handle: object): string {
  const code = String(handle);
  return code.endsWith("{ [native code] }") ? Reflect.get(handle, "name") : code;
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
