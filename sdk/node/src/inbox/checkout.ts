// Gets a connection from the application's pool.

import type { Pool, PoolClient } from "pg";
import { DEADLINE_MS } from "./deadlines.js";
import { log, type Logger } from "./log.js";
import { connect } from "./logins.js";
import { setImmediate, waitAtMost } from "./time.js";

/** The end of each error or warning about a connection that is already inside a transaction. */
export const TEST_HINT = "If that transaction is a test's, give the consumer the option testPool";

type Ready = { status: string };

interface PoolState {
  /** How often the pool has handed a connection out. */
  acquired: number;
  /** Whether we have closed a connection inside a transaction, and no BEGIN has succeeded since. */
  hasClosedOpen: boolean;
}

const pools = new WeakMap<Pool, PoolState>();
/** Whether a connection was inside a transaction when the pool last handed it out. */
const wasOpen = new WeakMap<PoolClient, boolean | Promise<boolean>>();
/** The transaction status that the server has last reported for a connection. pg itself keeps it only since 8.21. */
const statuses = new WeakMap<PoolClient, string>();

/**
 * Returns a connection that is outside a transaction. It closes those that somebody has released inside one, because
 * our COMMIT would commit their unfinished work (W1).
 */
export async function checkOut(pool: Pool, logger: Logger): Promise<PoolClient> {
  const state = pools.get(pool) ?? watch(pool);
  // A pool's hook may begin a transaction on each new connection, as for a tenant's settings. So after closing as many
  // connections as the pool had, we accept the next one.
  for (let older = pool.totalCount; ; older--) {
    const { acquired } = state;
    const client = await connect(pool);
    // If the pool has emitted no `acquire`, a test's fixture has replaced connect(), and lent its own connection. We
    // must not close that one.
    if (state.acquired === acquired && (await isInTransaction(client))) {
      client.release();
      throw new Error(`the pool has lent a connection inside a transaction. ${TEST_HINT}`);
    }
    if (!(await wasOpen.get(client)) || older === 0) return client;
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

/** Whether no statement is running or queued. pg's declarations lack this member, and so does pg-native. */
export const isReady = (client: PoolClient & { readyForQuery?: boolean }): boolean => client.readyForQuery === true;

function watch(pool: Pool): PoolState {
  const state = { acquired: 0, hasClosedOpen: false };
  pools.set(pool, state);
  pool.on("connect", guardHandover).on("connect", followStatus);
  // The status is read at `acquire`, because an overridden connect() may then begin a transaction on purpose, as for a
  // tenant's settings.
  pool.on("acquire", (client) => {
    state.acquired++;
    wasOpen.set(client, isInTransaction(client));
  });
  return state;
}

/** A connection with a running statement does not count, because that may be its last user's COMMIT. */
function isInTransaction(client: PoolClient): boolean | Promise<boolean> {
  if (!isReady(client)) return false;
  const status = client.getTransactionStatus?.() ?? statuses.get(client);
  return status === undefined ? askForStatus(client) : status !== "I";
}

/**
 * Finds out whether a connection is inside a transaction, if it was opened before we began to watch its pool. A
 * connection that does not answer counts as inside one, so that it is closed.
 */
async function askForStatus(client: PoolClient): Promise<boolean> {
  const ignore = (): void => {};
  client.on("error", ignore); // until its user has a listener, a lost connection would end the process
  followStatus(client);
  // We read the status from the answer to an empty query. A later answer could already follow the BEGIN of an
  // overridden connect().
  const isOpen = new Promise<boolean>((resolve) => {
    client.connection.once("readyForQuery", ({ status }: Ready) => resolve(status !== "I"));
    client.query("").catch(() => resolve(true));
  });
  const hasAnswered = await waitAtMost(DEADLINE_MS, isOpen);
  client.off("error", ignore);
  return !hasAnswered || isOpen;
}

/**
 * Our listener must run before pg's own, which can hand the connection to its next user. A client of pg-native has no
 * `connection`.
 */
function followStatus(client: PoolClient): void {
  statuses.set(client, "I");
  client.connection?.prependListener("readyForQuery", ({ status }: Ready) => statuses.set(client, status));
}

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
