import type { PoolClient, QueryResult } from "pg";
import { ownParsers } from "../inbox/parsers.js";
import type { Isolation } from "../inbox/transaction.js";
import { isStronger, NeedsIsolation } from "./isolation.js";
import type { Control } from "./transaction-statements.js";

const SAVEPOINT = "SAVEPOINT inbox_nested";

/** Is called if the handler asks for a stronger level than it has. Returns whether it can be repeated at that level. */
export type OnWeakIsolation = (asked: string, running: string) => boolean;

/**
 * Turns a handler's BEGIN, COMMIT and ROLLBACK, which ORMs send, into a savepoint within our transaction. If they
 * reached the server, it would only warn about the BEGIN, the COMMIT would commit too early, and after the ROLLBACK
 * each further statement would commit by itself.
 */
export class Nesting {
  /** Why the handler can no longer succeed. */
  failure: Error | undefined;
  readonly #client: PoolClient;
  readonly #onWeakIsolation: OnWeakIsolation;
  /**
   * The kind of the handler's open transaction. A shared one has no savepoint, but stands for our transaction, so
   * rolling it back fails the handler.
   */
  #open: "savepoint" | "shared" | undefined;
  #sharesNext = false;

  constructor(client: PoolClient, onWeakIsolation: OnWeakIsolation) {
    this.#client = client;
    this.#onWeakIsolation = onWeakIsolation;
  }

  get isOpen(): boolean {
    return this.#open !== undefined;
  }

  /**
   * An ORM's wrapper calls this, because its transaction spans the whole handler. That needs no savepoint, which would
   * cost two round trips.
   */
  shareNext(): void {
    this.#sharesNext = true;
  }

  /**
   * Queues the savepoint's statements before its first await, so that they keep their order with queries that the
   * handler does not await.
   */
  async run(control: Control): Promise<QueryResult> {
    const { command } = control;
    if (command === "BEGIN") await this.#begin(control);
    else if (command === "SET") await this.#setModes(control);
    else if (command === "COMMIT") await this.#commit();
    else if (command === "ROLLBACK") await this.#rollBack();
    else this.#fail("the handler would end the inbox's transaction: send a plain BEGIN, COMMIT or ROLLBACK as a query of its own");
    return { command, rowCount: null, oid: 0, fields: [], rows: [] };
  }

  #begin(control: Control): Promise<unknown> {
    // Two transactions would alternate on one connection, and the rollback of one would undo writes of the other.
    if (this.isOpen) this.#fail("the handler has begun two transactions at once: await the first, or use its savepoints");
    this.#open = this.#sharesNext ? "shared" : "savepoint";
    this.#sharesNext = false;
    // SAVEPOINT is a query of its own. Pgpool-II sends a text with several statements only to the primary, so the later
    // RELEASE would fail on the standby.
    return Promise.all([this.#open === "savepoint" && this.#client.query(SAVEPOINT), this.#setModes(control)]);
  }

  /**
   * Applies READ ONLY, which ends with the savepoint. The isolation level cannot change after our first query, so
   * asking for a stronger one fails the handler, which is then repeated: see isolation.ts.
   */
  async #setModes({ isolation, isReadOnly }: Control): Promise<void> {
    const statements = isReadOnly ? ["SET TRANSACTION READ ONLY"] : [];
    if (isolation) statements.push("SHOW transaction_isolation");
    if (statements.length === 0) return;
    const results = await this.#client.query({ text: statements.join("; "), types: ownParsers });
    const running = [results].flat().at(-1)?.rows[0]?.transaction_isolation;
    if (isolation && isStronger(isolation, "read committed") && isStronger(isolation, running) && this.#onWeakIsolation(isolation, running)) {
      this.failure = new NeedsIsolation(isolation as Isolation);
      throw this.failure;
    }
  }

  async #commit(): Promise<void> {
    const open = this.#open ?? this.#fail("the handler cannot commit the inbox's transaction: it must return instead");
    this.#open = undefined;
    try {
      if (open === "savepoint") await this.#client.query(`RELEASE ${SAVEPOINT}`);
    } catch (error) {
      this.#open = open; // a statement has failed in it, and a ROLLBACK can still follow
      throw error;
    }
  }

  async #rollBack(): Promise<void> {
    const open = this.#open;
    this.#open = undefined;
    // The SQL begins with a comment, because pg-transactional-tests would otherwise take it for the end of the test's
    // transaction.
    if (open === "savepoint") await this.#client.query(`/* nested */ ROLLBACK TO ${SAVEPOINT}; RELEASE ${SAVEPOINT}`);
    else this.failure ??= new Error("the handler has rolled the inbox's transaction back");
  }

  #fail(reason: string): never {
    throw (this.failure ??= new Error(reason));
  }
}
