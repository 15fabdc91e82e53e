import type { PoolClient, QueryResult } from "pg";
import type { Transaction } from "../inbox/transaction.js";
import { checkCursor, failQuery, isOpenCursor, isSubmittable, type Callback, type Submittable } from "../libraries/pg-cursor.js";
import { Nesting, type OnWeakIsolation } from "./nesting.js";
import { controlOf } from "./transaction-statements.js";

const ENDED = "the handler has ended, so its connection cannot be used: await all of its queries";

const nestings = new WeakMap<PoolClient, Nesting>();

/**
 * Returns the nested transactions of a handler's `db`. A plain connection has none, as when a test calls its handler
 * directly.
 */
export const nestingOf = (db: PoolClient): Nesting | undefined => nestings.get(db);

/** Lends a connection to one handler, and keeps all its statements within our transaction. */
export class Loan {
  /** Inherits from the real client, so that ORMs recognize it. */
  readonly db: PoolClient;
  readonly nesting: Nesting;
  readonly #transaction: Transaction;
  readonly #submitted: Submittable[] = [];
  #isRevoked = false;
  #refusal: Error | undefined;

  constructor(transaction: Transaction, onWeakIsolation: OnWeakIsolation) {
    const { client } = transaction;
    this.#transaction = transaction;
    this.nesting = new Nesting(client, onWeakIsolation);
    this.db = Object.assign(Object.create(client), {
      query: (...args: unknown[]) => this.#query(args),
      end: (...args: unknown[]) => (this.#isRevoked ? this.#refuse(args, ENDED) : Reflect.apply(client.end, client, args)),
      release: () => {}, // Kysely calls it after each query, but the transaction goes on
    });
    nestings.set(this.db, this.nesting);
  }

  /**
   * Refuses the handler's further queries (W4). Those that pg has already queued still run, before the transaction's
   * next statement.
   */
  revoke(): void {
    this.#isRevoked = true;
    // If we close the connection, the handler's open cursors and COPYs emit an error. Without a listener, that would
    // end the process.
    for (const it of this.#submitted) it.on?.("error", () => {});
  }

  /**
   * Whether the handler has used a cursor or a COPY. While one is open, all later statements wait, including our
   * ROLLBACK.
   */
  get mayBlock(): boolean {
    return this.#submitted.length > 0;
  }

  /** Throws if the handler has not finished what it began. */
  checkClosed(): void {
    if (this.nesting.failure) throw this.nesting.failure;
    if (this.nesting.isOpen) throw new Error("the handler has left a nested transaction open");
    if (this.#submitted.some(isOpenCursor)) throw new Error("the handler has left a cursor open");
  }

  /** Throws if a query was refused, because a COMMIT would then keep only a part of the handler's writes. */
  checkComplete(): void {
    if (this.nesting.failure) throw this.nesting.failure; // the handler may not have awaited its BEGIN
    if (this.#refusal) throw this.#refusal;
  }

  #query(args: unknown[]): unknown {
    if (this.#isRevoked) return this.#refuse(args, ENDED);
    if (this.nesting.failure) return this.#refuse(args, this.nesting.failure.message);
    // We rely on the server's status here, because a query's text does not always show a ROLLBACK: a prepared statement
    // is sent by its name.
    if (this.#transaction.hasEnded) return this.#refuse(args, "the handler has ended the inbox's transaction");
    const [query] = args;
    const control = controlOf(textOf(query));
    if (control) {
      if (isSubmittable(query)) return this.#refuse(args, "a query object cannot begin or end a transaction");
      return answer(args, this.nesting.run(control));
    }
    if (isSubmittable(query)) {
      checkCursor(query);
      this.#submitted.push(query);
    }
    const { client } = this.#transaction;
    return Reflect.apply(client.query, client, args);
  }

  /** Reports the error where pg would: to the query object, to the callback, or in a promise. */
  #refuse(args: unknown[], reason: string): unknown {
    const error = new Error(reason);
    this.#refusal ??= error;
    const [query] = args;
    if (!isSubmittable(query)) return answer(args, Promise.reject(error));
    failQuery(query, error, callbackOf(args));
    return query;
  }
}

function answer(args: unknown[], result: Promise<QueryResult>): Promise<QueryResult> | undefined {
  const callback = callbackOf(args);
  return callback ? void result.then((it) => callback(null, it), callback) : result;
}

function callbackOf(args: unknown[]): Callback | undefined {
  const candidates = [...args, (args[0] as { callback?: unknown } | undefined)?.callback];
  return candidates.find((it): it is Callback => typeof it === "function");
}

function textOf(query: unknown): string {
  const text = typeof query === "string" ? query : (query as { text?: unknown } | undefined)?.text;
  return typeof text === "string" ? text : "";
}
