import type { Pool, PoolClient, QueryResultRow } from "pg";
import { cancelStatement } from "./cancel.js";
import { sqlstateOf } from "./errors.js";

/** A transaction on a connection of the pool. */
export class Transaction {
  readonly client: PoolClient;
  readonly #pool: Pool;
  #lost: Error | undefined;
  #isReleased = false;
  readonly #onError = (error: Error): void => void (this.#lost ??= error);

  /** Commits if `work` resolves, and otherwise rolls back. */
  static async run<T>(pool: Pool, work: (transaction: Transaction) => Promise<T>): Promise<T> {
    const transaction = new Transaction(pool, await pool.connect());
    try {
      await transaction.query("BEGIN");
      const result = await work(transaction);
      await transaction.query("COMMIT");
      transaction.#release(false);
      return result;
    } catch (error) {
      await transaction.rollBack(error);
      throw error;
    }
  }

  private constructor(pool: Pool, client: PoolClient) {
    this.#pool = pool;
    this.client = client.on("error", this.#onError); // without a listener, a lost connection ends the process
  }

  async query<Row extends QueryResultRow>(sql: string, values?: unknown[]): Promise<Row[]> {
    if (this.#lost) throw this.#lost; // pg's own error would not say why
    if (this.#isReleased) throw new Error("the transaction has ended");
    return (await this.client.query<Row>(sql, values)).rows;
  }

  /** Waits for the statements that pg has queued, rolls them back too, and releases the connection. */
  async rollBack(cause: unknown): Promise<void> {
    try {
      await this.query("ROLLBACK");
      this.#release(sqlstateOf(cause) === "25006"); // a demoted primary: only a new connection finds its successor
    } catch {
      this.#release(true);
    }
  }

  /** Rolls back without waiting for any statement, by closing the connection. */
  async kill(): Promise<void> {
    if (this.#isReleased) return;
    this.#isReleased = true;
    const socket = this.client.connection?.stream; // pg-native has none
    socket?.pause(); // pg sends the next queued statement when it reads a reply
    // A running statement would keep its locks after the close. PgBouncer forwards the request only before it.
    await cancelStatement(this.#pool, this.client);
    this.client.release(true);
    socket?.destroy();
  }

  #release(mustClose: boolean): void {
    if (this.#isReleased) return;
    this.#isReleased = true;
    this.client.off("error", this.#onError).release(mustClose);
  }
}
