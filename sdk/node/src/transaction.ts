import type { Pool, PoolClient, QueryResultRow } from "pg";
import { cancelStatement } from "./cancel.js";
import { sqlstateOf } from "./errors.js";
import { log, type Logger } from "./log.js";
import { ownParsers } from "./parsers.js";
import type { Policy } from "./policy.js";
import { after } from "./time.js";

/** A connection is given up if it takes longer to answer a statement that waits for no handler (W28). */
export const DEADLINE_MS = 10_000;

const outages = new WeakSet<object>();

/** Whether a transaction has failed because no connection could be opened, or because its connection was unusable. */
export const isOutage = (error: unknown): boolean => outages.has(Object(error));

export interface Modes extends Pick<Policy, "isolation"> {
  lockTimeoutMs?: number | undefined;
}

/** A transaction on a connection of the pool. */
export class Transaction {
  readonly client: PoolClient;
  commitDeadlineMs = DEADLINE_MS;
  /** Lets the running handler know of abort(). */
  onAbort: ((reason: Error) => void) | undefined;
  readonly #pool: Pool;
  readonly #logger: Logger;
  #state: "open" | "released" | "discarded" = "open";
  #lost: Error | undefined;
  #killed: Promise<void> | undefined;
  #reject = (_reason: Error): void => {};
  /** As the server has last reported it. "I" is kept, because a later BEGIN would start another transaction. */
  #status: string | undefined;
  readonly #onError = (error: Error): void => void (this.#lost ??= error);
  readonly #onReady = ({ status }: { status: string }): void => void (this.#status = this.#status === "I" ? "I" : status);

  static async connect(pool: Pool, logger: Logger): Promise<Transaction> {
    try {
      return new Transaction(pool, await pool.connect(), logger);
    } catch (error) {
      outages.add(Object(error));
      throw error;
    }
  }

  private constructor(pool: Pool, client: PoolClient, logger: Logger) {
    this.#pool = pool;
    this.#logger = logger;
    this.client = client.on("error", this.#onError); // without a listener, a lost connection ends the process
  }

  /** Whether the server has reported the end of the transaction. */
  get hasEnded(): boolean {
    return this.#status === "I";
  }

  /** Commits if `work` resolves, and otherwise rolls back. */
  async run<T>(work: () => Promise<T>, modes: Modes = {}): Promise<T> {
    try {
      return await new Promise<T>((resolve, reject) => {
        this.#reject = reject;
        this.#commit(work, modes).then(resolve, reject);
      });
    } catch (error) {
      await (this.#killed ?? this.rollBack(error));
      if (this.#state === "discarded") outages.add(Object(error));
      throw error;
    }
  }

  async #commit<T>(work: () => Promise<T>, { isolation, lockTimeoutMs }: Modes): Promise<T> {
    const begin = isolation === undefined ? "BEGIN" : `BEGIN ISOLATION LEVEL ${isolation}`;
    await this.query(lockTimeoutMs === undefined ? begin : `${begin}; SET LOCAL lock_timeout = ${lockTimeoutMs}`);
    this.client.connection?.on("readyForQuery", this.#onReady); // pg-native has no connection
    const result = await work();
    await this.query("COMMIT", [], this.commitDeadlineMs);
    this.#release("released");
    return result;
  }

  async query<Row extends QueryResultRow>(text: string, values: unknown[] = [], deadlineMs = DEADLINE_MS): Promise<Row[]> {
    this.#checkUsable();
    let silence: Error | undefined;
    let verdict: NodeJS.Immediate | undefined;
    const giveUp = (): void => {
      silence = this.#lost = new Error(`the database has not answered within ${deadlineMs} ms`);
      silence.name = "DeadlineError";
      log(this.#logger, `sequential-inbox: closing a connection: ${silence.message}`);
      void this.kill({ isSilent: true });
    };
    // If the event loop was blocked, the answer may be there. Node reads it after the timers, and before the immediates.
    const timer = deadlineMs === Infinity ? undefined : after(deadlineMs, () => (verdict = setImmediate(giveUp)));
    try {
      return (await this.client.query<Row>({ text, values, types: ownParsers })).rows;
    } catch (error) {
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
    const isIdle = (this.client as { readyForQuery?: boolean }).readyForQuery;
    if (!isIdle || this.#status !== "T") await this.query("SAVEPOINT inbox_check; RELEASE inbox_check");
    if (this.hasEnded) throw new Error("the handler has ended the transaction");
  }

  /** Waits for the statements that pg has queued, rolls them back too, and releases the connection. */
  async rollBack(cause: unknown): Promise<void> {
    try {
      await this.query("ROLLBACK");
      // After a demotion, only a new connection finds the new primary.
      this.#release(sqlstateOf(cause) === "25006" ? "discarded" : "released");
    } catch {
      this.#release("discarded");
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
    const cancelled = cancelStatement(this.#pool, this.client).catch(() => {});
    if (!isSilent) await cancelled;
    this.client.release(true);
    socket?.destroy();
  }

  #checkUsable(): void {
    if (this.#lost) throw this.#lost; // pg's own error would not say why
    // A failed handler is rolled back twice. By the second time, the next message can have the connection.
    if (this.#state !== "open") throw new Error("the transaction has ended");
  }

  #release(state: "released" | "discarded"): void {
    if (this.#state !== "open") return;
    this.#state = state;
    this.client.connection?.off("readyForQuery", this.#onReady);
    this.client.off("error", this.#onError).release(state === "discarded");
  }
}
