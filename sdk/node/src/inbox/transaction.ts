import type { Pool, PoolClient, QueryResult, QueryResultRow } from "pg";
import { Answers, hasQueryTimeout, isReady, requestCancel, socketOf } from "../libraries/pg.js";
import { checkOut, explainingBegin, TEST_HINT } from "./checkout.js";
import { Commits, DEADLINE_MS, DeadlineError } from "./deadlines.js";
import { chainOf, sqlstateOf } from "./errors.js";
import { log, type Logger } from "./log.js";
import { ownParsers } from "./parsers.js";
import { after, clearImmediate, clearTimeout, MAX_TIMER_MS, setImmediate, waitAtMost } from "./time.js";

const CANCEL_MS = 5000;

/**
 * Sends COMMIT without the pool's query_timeout. While the synchronous standby is down, that timeout would abandon one
 * COMMIT after another, and each would leave a waiting session in the server (W40).
 *
 * pg ignores a timeout of 0, so we pass the longest one. If the pool has none, we pass none either, because a test's
 * fake timers could fire it.
 */
function sendCommit(client: PoolClient): Promise<QueryResult> {
  const commit = { text: "COMMIT", query_timeout: MAX_TIMER_MS };
  return client.query(hasQueryTimeout(client) ? commit : "COMMIT");
}

async function cancelStatement(pool: Pool, client: PoolClient): Promise<void> {
  const request = requestCancel(pool, client);
  await waitAtMost(CANCEL_MS, request.ended);
  request.close();
}

/** Several statements have a result each. */
function rowsOf<Row extends QueryResultRow>(results: QueryResult<Row> | QueryResult<Row>[]): Row[] {
  return Array.isArray(results) ? results.flatMap((it) => it.rows) : results.rows;
}

const refusals = new WeakSet<object>();
const outages = new WeakSet<object>();
const losses = new WeakSet<object>();
const outdated = new WeakSet<object>();
/** The errors with which the driver has stopped waiting for a statement, as at the pool's query_timeout. */
const abandoned = new WeakSet<object>();

/**
 * With testPool, these replace BEGIN, COMMIT and ROLLBACK. The last one begins with a comment, because
 * pg-transactional-tests would otherwise take it for the end of the test's transaction.
 */
const IN_TEST = {
  begin: "SAVEPOINT inbox_test",
  commit: "RELEASE inbox_test",
  rollBack: "/* nested */ ROLLBACK TO inbox_test; RELEASE inbox_test",
};

/** Explains the error of a SAVEPOINT outside a transaction. The new error keeps the SQLSTATE. */
function explainMissingTest(error: unknown): never {
  const hint = "testPool is set, but no test has begun a transaction on the pool's connection. Outside tests, remove that option";
  throw sqlstateOf(error) === "25P01" ? Object.assign(new Error(hint, { cause: error }), { code: "25P01" }) : error;
}

/** Whether the failure says nothing about the message, so that it uses no attempt. */
export function isOutage(error: unknown): boolean {
  return sqlstateOf(error) === "53100" || chainOf(error).some((it) => it instanceof DeadlineError || outages.has(Object(it)));
}

/**
 * Marks the error of a call to the inbox as an outage, if the session's library is outdated. After an update of the
 * extension, a session that has loaded the old library can lack a function's symbol, and raises 42883. A function that
 * is not installed has the same SQLSTATE, but its error also has a position in the query.
 */
export function noteOutdatedLibrary(error: unknown): void {
  for (const link of chainOf(error)) {
    const { code, position, internalPosition } = Object(link);
    if (code !== "42883" || position || internalPosition) continue;
    outdated.add(Object(link));
    outages.add(Object(link));
  }
}

/**
 * Whether the connection must be closed. After a failover, only a new session finds the new primary. After an update of
 * the extension, only a new session loads the new library.
 */
const needsNewSession = (error: unknown): boolean => sqlstateOf(error) === "25006" || chainOf(error).some((it) => outdated.has(Object(it)));

/** Whether the pool or the server has given no connection. */
export const isRefusedConnection = (error: unknown): boolean => refusals.has(Object(error));

/** Whether the failed transaction's connection was dead, silent, read-only or outdated. */
export const isLoss = (error: unknown): boolean => chainOf(error).some((it) => losses.has(Object(it)));

/**
 * Whether a statement of ours has met a timeout or a conflict, or has lost its connection (W10). If the driver or a
 * wrapper refuses a statement on a healthy connection, that is no interruption, because it may do so for ever.
 */
export function isInterruption(error: unknown): boolean {
  const sqlstate = sqlstateOf(error);
  if (sqlstate !== undefined) return /^(08|40|57|25P03|55P03)/.test(sqlstate);
  return isLoss(error) || chainOf(error).some((it) => abandoned.has(Object(it)));
}

/** What the transactions of one consumer share. */
export interface Database {
  readonly pool: Pool;
  readonly logger: Logger;
  readonly leaseMs: number;
  /** Each transaction is only a savepoint in that of a test. */
  readonly testPool?: boolean;
}

/** From the weakest to the strongest. PostgreSQL runs READ UNCOMMITTED as READ COMMITTED. */
export const ISOLATION_LEVELS = ["read committed", "repeatable read", "serializable"] as const;

export type Isolation = (typeof ISOLATION_LEVELS)[number];

export interface Modes {
  /** The default is the level of the connection. */
  isolation?: Isolation | undefined;
  /** Whether COMMIT skips the wait for a synchronous standby. That is for leases, which no standby needs (W18). */
  isLocal?: boolean;
  /** Statements to send after BEGIN. The transaction's work gets their rows. */
  setUp?: string;
}

/** A transaction on a connection of the pool. */
export class Transaction {
  readonly client: PoolClient;
  /** Lets the running handler know of abort(). */
  onAbort: ((reason: Error) => void) | undefined;
  /**
   * Why the connection is unusable. We keep the first error, because those of later queries do not give the reason, and
   * a handler can swallow the first.
   */
  lost: Error | undefined;
  /**
   * After a handler, COMMIT also runs the handler's deferred triggers, so an error of COMMIT can be the message's
   * fault.
   */
  hasRunHandler = false;
  readonly #database: Database;
  #isCommitting = false;
  #state: "open" | "released" | "discarded" = "open";
  #killed: Promise<void> | undefined;
  #reject = (_reason: Error): void => {};
  /** Only the answer to our COMMIT may have the status I, or somebody else has ended the transaction. */
  readonly #answers: Answers;
  readonly #onError = (error: Error): void => void (this.lost ??= error);

  static async connect(database: Database): Promise<Transaction> {
    try {
      const { pool, logger, testPool } = database;
      return new Transaction(database, await (testPool ? pool.connect() : checkOut(pool, logger)));
    } catch (error) {
      refusals.add(Object(error));
      outages.add(Object(error));
      throw error;
    }
  }

  private constructor(database: Database, client: PoolClient) {
    this.#database = database;
    this.#answers = new Answers(client, this.#onError);
    this.client = client.on("error", this.#onError); // without a listener, a lost connection ends the process
  }

  /** Whether the server has reported the end of the transaction. A later BEGIN would start another one. */
  get hasEnded(): boolean {
    return this.#answers.idleCount > 0;
  }

  /** Commits if `work` resolves, and otherwise rolls back. */
  async run<T>(work: (shown: QueryResultRow[]) => Promise<T>, modes: Modes = {}): Promise<T> {
    try {
      return await new Promise<T>((resolve, reject) => {
        this.#reject = reject;
        this.#transact(work, modes).then(resolve, reject);
      });
    } catch (error) {
      await (this.#killed ?? this.rollBack(error));
      if (this.#state === "discarded") losses.add(Object(error));
      throw error;
    }
  }

  async #transact<T>(work: (shown: QueryResultRow[]) => Promise<T>, modes: Modes): Promise<T> {
    const { isLocal = false } = modes;
    const commits = Commits.of(this.#database.pool);
    try {
      if (!isLocal) await commits.afterTrial(async () => {}); // no handler should run while its COMMIT would be refused
    } catch (error) {
      // We have not sent BEGIN yet, so the server would log a warning for a ROLLBACK.
      this.#release("released");
      throw error;
    }
    const shown = await this.#begin(modes);
    this.#answers.idleCount = 0; // the connection's last user may have left a COMMIT running
    const result = await work(shown);
    this.#isCommitting = true;
    await (isLocal ? this.#commit(DEADLINE_MS) : commits.run(this.#database.leaseMs, (ms) => this.#commit(ms)));
    this.#release("released");
    return result;
  }

  /**
   * With testPool, the modes are ignored: a savepoint cannot change the isolation level, and local settings would
   * outlast it.
   */
  async #begin({ isolation, isLocal, setUp }: Modes): Promise<QueryResultRow[]> {
    const { pool, testPool } = this.#database;
    if (testPool) return this.query(IN_TEST.begin).catch(explainMissingTest);
    const begin = isolation === undefined ? "BEGIN" : `BEGIN ISOLATION LEVEL ${isolation}`;
    await explainingBegin(pool, this.query(begin));
    this.#answers.checkPg();
    const settings = [isLocal && "SET LOCAL synchronous_commit = local", setUp].filter(Boolean).join("; ");
    return settings ? this.query(settings) : [];
  }

  /**
   * Sends COMMIT, and checks that it has committed, because the caller acknowledges its message afterwards. COMMIT
   * raises no error if the transaction has already ended or failed, or if a wrapper of the pool has turned it into the
   * release of a savepoint.
   */
  async #commit(deadlineMs: number): Promise<void> {
    if (this.#database.testPool) return void (await this.query(IN_TEST.commit));
    const { command } = await this.#send("COMMIT", [], deadlineMs);
    if (command === "ROLLBACK" || (this.#answers.status !== undefined && this.#answers.idleCount !== 1)) {
      const reason = "the pool must not share a connection, or wrap it in a transaction";
      throw (this.lost ??= new Error(`COMMIT has not committed: ${reason}. ${TEST_HINT}`));
    }
  }

  async query<Row extends QueryResultRow>(text: string, values: unknown[] = [], deadlineMs = DEADLINE_MS): Promise<Row[]> {
    return rowsOf(await this.#send<Row>(text, values, deadlineMs));
  }

  async #send<Row extends QueryResultRow>(text: string, values: unknown[], deadlineMs: number): Promise<QueryResult<Row>> {
    this.#checkUsable();
    let silence: Error | undefined;
    let verdict: NodeJS.Immediate | undefined;
    const giveUp = (): void => {
      silence = this.lost = new DeadlineError(`the database has not answered within ${deadlineMs} ms`);
      log(this.#database.logger, `sequential-inbox: closing a connection: ${silence.message}`);
      // A statement with a longer deadline may only be waiting for a lock, so kill() then waits for its cancel request.
      void this.kill({ isSilent: deadlineMs === DEADLINE_MS });
    };
    // If the event loop was blocked until after the deadline, the answer may already be in the socket. Node reads
    // sockets after the timers and before the immediates, so we give up only in an immediate.
    const timer = deadlineMs === Infinity ? undefined : after(deadlineMs, () => (verdict = setImmediate(giveUp)));
    try {
      if (text === "COMMIT") return await sendCommit(this.client);
      // pg copies a query object at some cost. Our queries without values return only text, which needs no parser.
      if (values.length === 0) return await this.client.query<Row>(text);
      // The statement has no name, because a pooler could lose it, and pg refuses a name whose text a tracer has changed.
      return await this.client.query<Row>({ text, values, types: ownParsers });
    } catch (error) {
      // If the database is read-only (25006) or short of resources (class 53), that is an outage. The exception is a
      // COMMIT that runs a handler's deferred triggers, because the message may then be the cause.
      const runsHandlersCode = text === "COMMIT" && this.hasRunHandler;
      if (!runsHandlersCode && /^(25006|53)/.test(sqlstateOf(error) ?? "")) outages.add(Object(error));
      if (!runsHandlersCode) noteOutdatedLibrary(error);
      if (!isReady(this.client)) abandoned.add(Object(error));
      throw silence ?? error;
    } finally {
      clearTimeout(timer);
      clearImmediate(verdict);
    }
  }

  /**
   * Throws if a handler has ended or aborted the transaction. After its ROLLBACK, the next handlers of a batch would
   * write in autocommit mode. It needs a round trip only if the connection is not known to be idle and intact.
   */
  async checkIntact(): Promise<void> {
    this.#checkUsable();
    try {
      if (!isReady(this.client) || this.#answers.status !== "T") await this.query("SAVEPOINT inbox_check; RELEASE inbox_check");
    } catch (error) {
      if (!this.hasEnded) throw error;
    }
    if (this.hasEnded) throw new Error("the handler has ended the transaction");
  }

  /** Waits for the statements that pg has queued, rolls them back too, and releases the connection. */
  async rollBack(cause: unknown): Promise<void> {
    try {
      await this.query(this.#database.testPool ? IN_TEST.rollBack : "ROLLBACK");
      this.#release(needsNewSession(cause) ? "discarded" : "released");
    } catch {
      if (this.lost) this.#release("discarded");
      else await this.kill(); // after the pool's query_timeout, the statement is still running
    }
  }

  /** Returns the connection to the pool, if run() is not going to be called. */
  releaseUnused(): void {
    this.#release("released");
  }

  /** Makes run() reject, whatever its work is waiting for. */
  abort(reason: Error): void {
    this.#killed ??= this.kill();
    this.#reject(reason);
    this.onAbort?.(reason);
  }

  /** Rolls back without waiting for any statement, by closing the connection. */
  async kill({ isSilent = false } = {}): Promise<void> {
    if (this.#state !== "open") return;
    this.#state = "discarded";
    const socket = socketOf(this.client);
    socket?.pause(); // pg sends the next queued statement when it reads a reply
    // We cancel the running statement, which would otherwise keep its locks after the close. PgBouncer forwards a
    // cancel request only while the connection is open. A COMMIT is never cancelled: it would stay committed, and only
    // stop waiting for the standby (W40).
    const cancelled = this.#isCommitting ? undefined : cancelStatement(this.#database.pool, this.client).catch(() => {});
    if (!isSilent) await cancelled;
    this.client.release(true);
    socket?.destroy();
  }

  #checkUsable(): void {
    if (this.lost) throw this.lost;
    // After a failed handler, both the Runner and run() call rollBack(). By the second call, the connection is back in
    // the pool, and the next message may be using it.
    if (this.#state !== "open") throw new Error("the transaction has ended");
  }

  #release(state: "released" | "discarded"): void {
    if (this.#state !== "open") return;
    this.#state = state;
    this.#answers.unwatch();
    this.client.off("error", this.#onError).release(state === "discarded");
  }
}
