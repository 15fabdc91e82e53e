// Gets a connection from the application's pool.

import type { Pool, PoolClient } from "pg";
import { log } from "./log.js";
import type { Logger } from "./policy.js";
import { setImmediate } from "./time.js";

const watchedPools = new WeakSet<Pool>();
const leftOpen = new WeakSet<PoolClient>();

/** Closes connections that were released inside a transaction. Our COMMIT would commit their last user's unfinished work. */
export async function checkOut(pool: Pool, logger: Logger): Promise<PoolClient> {
  if (!watchedPools.has(pool)) {
    watchedPools.add(pool);
    pool.on("connect", guardHandover);
    pool.on("acquire", noteOpenTransaction);
  }
  // The bound is for a pool whose hook begins a transaction on each new connection.
  for (let older = pool.totalCount; ; older--) {
    const client = await pool.connect();
    if (!leftOpen.has(client) || older === 0) return client;
    log(logger, "sequential-inbox: closing a connection that was released to the pool inside a transaction");
    client.release(true);
  }
}

/** Whether no statement is running or queued. pg's declarations lack this member, and so does pg-native. */
export const isReady = (client: PoolClient & { readyForQuery?: boolean }): boolean => client.readyForQuery === true;

/**
 * This runs before an overridden connect() can begin a transaction on purpose, say to set a tenant. A busy connection
 * may be running its last user's COMMIT. Older versions of pg have no status.
 */
function noteOpenTransaction(client: PoolClient): void {
  if (isReady(client) && (client.getTransactionStatus?.() ?? "I") !== "I") leftOpen.add(client);
  else leftOpen.delete(client);
}

/**
 * The server can end a session so soon that pg reads the error together with the login's last reply. The pool has
 * removed its listener by then, and ours comes only after an await, so the error would end the process.
 */
function guardHandover(client: PoolClient): void {
  const leaveToFirstQuery = (): void => {};
  client.on("error", leaveToFirstQuery);
  setImmediate(() => client.off("error", leaveToFirstQuery));
}
