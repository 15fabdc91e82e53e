import { types } from "node:util";
import type { PoolClient } from "pg";
import { wrongType } from "./errors.js";
import { Loan } from "./loan.js";
import { warn, warnOnce } from "./log.js";
import { copyOf, type Job, type Message } from "./message.js";
import type { Settings } from "./policy.js";
import { after, clearTimeout } from "./time.js";
import type { Transaction } from "./transaction.js";

/** Writes through `db`, and throws to roll back. A consumer always passes `signal`, and aborts it to cancel the handler. */
export type Handler = (db: PoolClient, message: Message, signal?: AbortSignal) => Promise<unknown>;

export type HandlerWithSignal = (db: PoolClient, message: Message, signal: AbortSignal) => Promise<unknown>;

export function checkHandler(handle: unknown): void {
  if (typeof handle !== "function" || types.isGeneratorFunction(handle)) throw wrongType("the handler", "an async function", handle);
}

/** Runs the handler of one consumer, and knows for which messages it is still running. */
export class Runner {
  readonly #handle: HandlerWithSignal;
  readonly #settings: Settings;
  readonly #running = new Set<string>();

  constructor(handle: HandlerWithSignal, settings: Settings) {
    checkHandler(handle);
    this.#handle = handle;
    this.#settings = settings;
  }

  /** Runs the handler of a taken message, and waits for its queued queries, both within the timeout. Returns the revoked loan. */
  async run(transaction: Transaction, job: Job): Promise<Loan> {
    const loan = new Loan(transaction, (text) => warnOnce(this.#settings, text));
    const controller = new AbortController();
    const { timeoutMs } = this.#settings;
    const timer = timeoutMs === undefined ? undefined : after(timeoutMs, () => transaction.abort(timeoutError(timeoutMs)));
    transaction.onAbort = (reason) => {
      clearTimeout(timer); // the handler may never end, and the process must be able to exit
      loan.revoke();
      controller.abort(reason);
    };
    try {
      await this.#call(loan, job, controller.signal);
      loan.checkClosed();
      await transaction.checkIntact();
      loan.checkComplete();
      return loan;
    } catch (error) {
      // Here the timeout still applies, and it must: ROLLBACK waits for the statements of other branches.
      await (loan.mayBlock ? transaction.kill() : transaction.rollBack(error));
      throw error;
    } finally {
      clearTimeout(timer);
      transaction.onAbort = undefined;
    }
  }

  async #call(loan: Loan, { message, key }: Job, signal: AbortSignal): Promise<void> {
    // A handler can outlive its session. If its message were started again and again, it would occupy every worker.
    if (this.#running.has(key)) throw new Error("an earlier handler of this message is still running");
    this.#running.add(key);
    const logOverdue = (): void => warn(this.#settings, `the handler of message ${JSON.stringify(message.id)} has outlived its lease`);
    const lease = after(this.#settings.leaseMs, logOverdue).unref();
    try {
      const result = await this.#handle(loan.db, copyOf(message), signal);
      if (types.isGeneratorObject(result)) throw new TypeError("the handler has returned a generator, which has not run");
    } finally {
      loan.revoke();
      clearTimeout(lease);
      this.#running.delete(key);
    }
  }
}

function timeoutError(timeoutMs: number): Error {
  return Object.assign(new Error(`the handler has exceeded its timeout of ${timeoutMs} ms`), { name: "TimeoutError" });
}
