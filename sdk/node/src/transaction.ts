import type { DatabaseError, Pool, PoolClient, PoolConfig, QueryResult, QueryResultRow } from "pg";
import { cancelStatement } from "./cancel.js";
import { checkOut, isReady } from "./checkout.js";
import { Commits, DEADLINE_MS, DeadlineError } from "./deadlines.js";
import { chainOf, sqlstateOf } from "./errors.js";
import { log } from "./log.js";
import { ownParsers } from "./parsers.js";
import type { Logger, Policy } from "./policy.js";
import { after, clearImmediate, clearTimeout, MAX_TIMER_MS, setImmediate } from "./time.js";

/**
 * The pool's query_timeout would abandon one COMMIT after another, each with a waiting session (W40). 0 cannot lift it.
 * Without that option, pg must start no timer, because a test's fake timers could fire it.
 */
function commitFor(client: PoolClient & { connectionParameters?: PoolConfig }): string | { text: string; query_timeout: number } {
  return client.connectionParameters?.query_timeout ? { text: "COMMIT", query_timeout: MAX_TIMER_MS } : "COMMIT";
}

const refusals = new WeakSet<object>();
const outages = new WeakSet<object>();
const losses = new WeakSet<object>();

/** Whether the failure says nothing about the message, so that it uses no attempt. */
export function isOutage(error: unknown): boolean {
  return sqlstateOf(error) === "53100" || chainOf(error).some((it) => it instanceof DeadlineError || outages.has(Object(it)));
}

/** Whether the pool or the server has given no connection. */
export const isRefusedConnection = (error: unknown): boolean => refusals.has(Object(error));

/** Whether the failed transaction's connection was dead, silent or read-only. */
export const isLoss = (error: unknown): boolean => chainOf(error).some((it) => losses.has(Object(it)));

/** What the transactions of one consumer share. */
export interface Database {
  readonly pool: Pool;
  readonly logger: Logger;
  readonly leaseMs: number;
}

export interface Modes extends Pick<Policy, "isolation"> {
  /** COMMIT does not wait for a standby, which needs no lease (W18). */
  isLocal?: boolean;
  /** Statements to send after BEGIN. The transaction's work gets their rows. */
  setUp?: string;
}

/** A transaction on a connection of the pool. */
export class Transaction {
  readonly client: PoolClient;
  /** Lets the running handler know of abort(). */
  onAbort: ((reason: Error) => void) | undefined;
  /** Why the connection is unusable. The errors of later queries do not say that, and a handler can swallow the first. */
  lost: Error | undefined;
  /** After a handler, COMMIT runs its deferred triggers, and is not only the inbox's own statement. */
  hasRunHandler = false;
  readonly #database: Database;
  #isCommitting = false;
  #state: "open" | "released" | "discarded" = "open";
  #killed: Promise<void> | undefined;
  #reject = (_reason: Error): void => {};
  /** As the server has last reported it. */
  #status: string | undefined;
  /** How many answers have reported no transaction. That of our COMMIT must be the only one. */
  #idleAnswers = 0;
  readonly #onError = (error: Error): void => void (this.lost ??= error);
  readonly #onServerError = (error: DatabaseError): void => void (error.severity === "FATAL" && this.#onError(error));
  readonly #onReady = ({ status }: { status: string }): void => {
    this.#status = status;
    if (status === "I") this.#idleAnswers++;
  };

  static async connect(database: Database): Promise<Transaction> {
    try {
      return new Transaction(database, await checkOut(database.pool, database.logger));
    } catch (error) {
      refusals.add(Object(error));
      outages.add(Object(error));
      throw error;
    }
  }

  private constructor(database: Database, client: PoolClient) {
    this.#database = database;
    this.client = client.on("error", this.#onError); // without a listener, a lost connection ends the process
  }

  /** Whether the server has reported the end of the transaction. A later BEGIN would start another one. */
  get hasEnded(): boolean {
    return this.#idleAnswers > 0;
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

  async #transact<T>(work: (shown: QueryResultRow[]) => Promise<T>, { isolation, isLocal = false, setUp }: Modes): Promise<T> {
    const begin = isolation === undefined ? "BEGIN" : `BEGIN ISOLATION LEVEL ${isolation}`;
    const commits = Commits.of(this.#database.pool);
    try {
      if (!isLocal) await commits.inTurn(async () => {}); // no handler should run while its COMMIT would be refused
    } catch (error) {
      this.#release("released"); // the server would log a warning for a ROLLBACK
      throw error;
    }
    await this.query(begin);
    const settings = [isLocal && "SET LOCAL synchronous_commit = local", setUp].filter(Boolean).join("; ");
    const shown = settings ? await this.query(settings) : [];
    // pg-native has no connection.
    this.client.connection?.on("readyForQuery", this.#onReady).on("errorMessage", this.#onServerError);
    const result = await work(shown);
    this.#isCommitting = true;
    await (isLocal ? this.#commit(DEADLINE_MS) : commits.run(this.#database.leaseMs, (ms) => this.#commit(ms)));
    this.#release("released");
    return result;
  }

  /**
   * Every outcome passes through here. COMMIT raises no error if the transaction has already ended or failed, or if a
   * wrapper of the pool has turned it into the release of a savepoint.
   */
  async #commit(deadlineMs: number): Promise<void> {
    const { command } = await this.#send("COMMIT", [], deadlineMs);
    if (command === "ROLLBACK" || (this.#status !== undefined && this.#idleAnswers !== 1)) {
      throw (this.lost ??= new Error("COMMIT has not committed: the pool must not share a connection, or wrap it in a transaction"));
    }
  }

  async query<Row extends QueryResultRow>(text: string, values: unknown[] = [], deadlineMs = DEADLINE_MS): Promise<Row[]> {
    const results = await this.#send<Row>(text, values, deadlineMs);
    return Array.isArray(results) ? results.flatMap((it) => it.rows) : results.rows;
  }

  async #send<Row extends QueryResultRow>(text: string, values: unknown[], deadlineMs: number): Promise<QueryResult<Row>> {
    this.#checkUsable();
    let silence: Error | undefined;
    let verdict: NodeJS.Immediate | undefined;
    const giveUp = (): void => {
      silence = this.lost = new DeadlineError(`the database has not answered within ${deadlineMs} ms`);
      log(this.#database.logger, `sequential-inbox: closing a connection: ${silence.message}`);
      void this.kill({ isSilent: deadlineMs === DEADLINE_MS }); // a statement with a longer one may be waiting for a lock
    };
    // If the event loop was blocked, the answer may be there. Node reads it after the timers, and before the immediates.
    const timer = deadlineMs === Infinity ? undefined : after(deadlineMs, () => (verdict = setImmediate(giveUp)));
    try {
      // pg copies a query object at some cost. Our queries without values return only text, which needs no parser.
      const query = values.length > 0 ? { text, values, types: ownParsers } : text;
      return await this.client.query<Row>(text === "COMMIT" ? commitFor(this.client) : query);
    } catch (error) {
      // The database is read-only, or short of resources. In a handler's code, the message may be the cause.
      const runsHandlersCode = text === "COMMIT" && this.hasRunHandler;
      if (!runsHandlersCode && /^(25006|53)/.test(sqlstateOf(error) ?? "")) outages.add(Object(error));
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
      if (!isReady(this.client) || this.#status !== "T") await this.query("SAVEPOINT inbox_check; RELEASE inbox_check");
    } catch (error) {
      if (!this.hasEnded) throw error;
    }
    if (this.hasEnded) throw new Error("the handler has ended the transaction");
  }

  /** Waits for the statements that pg has queued, rolls them back too, and releases the connection. */
  async rollBack(cause: unknown): Promise<void> {
    try {
      await this.query("ROLLBACK");
      // After a demotion, only a new connection finds the new primary.
      this.#release(sqlstateOf(cause) === "25006" ? "discarded" : "released");
    } catch {
      if (this.lost) this.#release("discarded");
      else await this.kill(); // after the pool's query_timeout, the statement is still running
    }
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
    const socket = this.client.connection?.stream;
    socket?.pause(); // pg sends the next queued statement when it reads a reply
    // A running statement would keep its locks after the close. PgBouncer forwards the request only before it.
    // A cancelled COMMIT would stay committed, and only stop waiting for the standby (W40).
    const cancelled = this.#isCommitting ? undefined : cancelStatement(this.#database.pool, this.client).catch(() => {});
    if (!isSilent) await cancelled;
    this.client.release(true);
    socket?.destroy();
  }

  #checkUsable(): void {
    if (this.lost) throw this.lost;
    // A failed handler is rolled back twice. By the second time, the next message can have the connection.
    if (this.#state !== "open") throw new Error("the transaction has ended");
  }

  #release(state: "released" | "discarded"): void {
    if (this.#state !== "open") return;
    this.#state = state;
    this.client.connection?.off("readyForQuery", this.#onReady).off("errorMessage", this.#onServerError);
    this.client.off("error", this.#onError).release(state === "discarded");
  }
}
