// Gets a connection from the application's pool.

import type { Pool, PoolClient } from "pg";
import { DEADLINE_MS } from "./deadlines.js";
import { log } from "./log.js";
import type { Logger } from "./policy.js";
import { setImmediate, waitAtMost } from "./time.js";

/** Ends each text about a connection that is already inside a transaction. */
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
/** The status that the server has last reported. pg keeps it only since 8.21. */
const statuses = new WeakMap<PoolClient, string>();

/** Closes connections that were released inside a transaction. Our COMMIT would commit their last user's unfinished work. */
export async function checkOut(pool: Pool, logger: Logger): Promise<PoolClient> {
  const state = pools.get(pool) ?? watch(pool);
  // The bound is for a pool whose hook begins a transaction on each new connection.
  for (let older = pool.totalCount; ; older--) {
    const { acquired } = state;
    const client = await pool.connect();
    // A fixture can replace connect(), and lend its own connection. That is not ours to close.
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

/** A pool that shares a test's connection has no other, once checkOut() has closed that. pg's error would not say why. */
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
  // This runs before an overridden connect() can begin a transaction on purpose, say to set a tenant.
  pool.on("acquire", (client) => {
    state.acquired++;
    wasOpen.set(client, isInTransaction(client));
  });
  return state;
}

/** A busy connection may be running its last user's COMMIT. */
function isInTransaction(client: PoolClient): boolean | Promise<boolean> {
  if (!isReady(client)) return false;
  const status = client.getTransactionStatus?.() ?? statuses.get(client);
  return status === undefined ? askForStatus(client) : status !== "I";
}

/** For a connection that is older than watch(). One that does not answer is closed like one inside a transaction. */
async function askForStatus(client: PoolClient): Promise<boolean> {
  const ignore = (): void => {};
  client.on("error", ignore); // until its user has a listener, a lost connection would end the process
  followStatus(client);
  // The next answer is that of the empty query. A later one may follow the BEGIN of an overridden connect().
  const isOpen = new Promise<boolean>((resolve) => {
    client.connection.once("readyForQuery", ({ status }: Ready) => resolve(status !== "I"));
    client.query("").catch(() => resolve(true));
  });
  const hasAnswered = await waitAtMost(DEADLINE_MS, isOpen);
  client.off("error", ignore);
  return !hasAnswered || isOpen;
}

/** The listener comes first, because pg's own can already pass the connection on. pg-native has no connection. */
function followStatus(client: PoolClient): void {
  statuses.set(client, "I");
  client.connection?.prependListener("readyForQuery", ({ status }: Ready) => statuses.set(client, status));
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
