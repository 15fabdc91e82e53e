// Gets a connection from the application's pool.

import type { Pool, PoolClient } from "pg";
import { isReady } from "../libraries/pg.js";
import { log, type Logger } from "./log.js";
import { connect } from "./logins.js";
import { setImmediate } from "./time.js";

/** The end of each error or warning about a connection that is already inside a transaction. */
export const TEST_HINT = "If that transaction is a test's, give the consumer the option testPool";

interface PoolState {
  /** How often the pool has handed a connection out. */
  acquired: number;
  /** Whether we have closed a connection inside a transaction, and no BEGIN has succeeded since. */
  hasClosedOpen: boolean;
}

const pools = new WeakMap<Pool, PoolState>();
/** Whether a connection was inside a transaction when the pool last handed it out. */
const wasOpen = new WeakMap<PoolClient, boolean>();

/**
 * Returns a connection that is outside a transaction. It closes those that somebody has released inside one, because
 * our COMMIT would commit their unfinished work (W1).
 */
export async function checkOut(pool: Pool, logger: Logger): Promise<PoolClient> {
  const state = pools.getOrInsertComputed(pool, watch);
  // A pool's hook may begin a transaction on each new connection, as for a tenant's settings. So after closing as many
  // connections as the pool had, we accept the next one.
  for (let older = pool.totalCount; ; older--) {
    const { acquired } = state;
    const client = await connect(pool);
    // If the pool has emitted no `acquire`, a test's fixture has replaced connect(), and lent its own connection. We
    // must not close that one.
    if (state.acquired === acquired && isInTransaction(client)) {
      client.release();
      throw new Error(`the pool has lent a connection inside a transaction. ${TEST_HINT}`);
    }
    if (!wasOpen.get(client) || older === 0) return client;
    log(logger, `sequential-inbox: closing a connection that was released to the pool inside a transaction. ${TEST_HINT}`);
    state.hasClosedOpen = true;
    client.release(true);
  }
}

/**
 * Adds advice if BEGIN fails after checkOut() has closed a connection. A test's pool may have had only that one
 * connection, and pg's own error would not say why it is gone.
 */
export async function explainingBegin(pool: Pool, begin: Promise<unknown>): Promise<void> {
  const state = pools.get(pool);
  try {
    await begin;
    if (state) state.hasClosedOpen = false;
  } catch (cause) {
    if (!state?.hasClosedOpen) throw cause;
    throw new Error(`BEGIN has failed after a connection inside a transaction was closed. ${TEST_HINT}`, { cause });
  }
}

function watch(pool: Pool): PoolState {
  const state = { acquired: 0, hasClosedOpen: false };
  pool.on("connect", guardHandover);
  // The status is read at `acquire`, because an overridden connect() may then begin a transaction on purpose, as for a
  // tenant's settings.
  pool.on("acquire", (client) => {
    state.acquired++;
    wasOpen.set(client, isInTransaction(client));
  });
  return state;
}

/** A connection with a running statement does not count, because that may be its last user's COMMIT. */
const isInTransaction = (client: PoolClient): boolean => isReady(client) && client.getTransactionStatus() !== "I";

/**
 * Ignores a new connection's errors for one iteration of the event loop. The server can end a session so soon that pg
 * reads the error together with the login's last reply. The pool has removed its listener by then, and ours is added
 * only after an await. An error without a listener would end the process.
 */
function guardHandover(client: PoolClient): void {
  const leaveToFirstQuery = (): void => {};
  client.on("error", leaveToFirstQuery);
  setImmediate(() => client.off("error", leaveToFirstQuery));
}
