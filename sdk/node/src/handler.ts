import { types } from "node:util";
import type { PoolClient } from "pg";
import { wrongType } from "./errors.js";
import { Loan } from "./loan.js";
import type { Message } from "./message.js";
import type { Policy } from "./policy.js";
import { after } from "./time.js";
import type { Transaction } from "./transaction.js";

/** Writes through `db`, and throws to roll back. A consumer always passes `signal`, and aborts it at the timeout. */
export type Handler = (db: PoolClient, message: Message, signal?: AbortSignal) => Promise<unknown>;

export type HandlerWithSignal = (db: PoolClient, message: Message, signal: AbortSignal) => Promise<unknown>;

/** Runs the handler of one consumer, and knows for which messages it is still running. */
export class Runner {
  readonly #handle: HandlerWithSignal;
  readonly #policy: Policy;
  readonly #warn: (text: string) => void;
  readonly #running = new Set<string>();

  constructor(handle: HandlerWithSignal, policy: Policy, warn: (text: string) => void) {
    if (typeof handle !== "function" || types.isGeneratorFunction(handle)) {
      throw wrongType("the handler", "an async function", handle);
    }
    this.#handle = handle;
    this.#policy = policy;
    this.#warn = warn;
  }

  /** Runs the handler of a taken message, and then `done`. If this resolves, only COMMIT is left to do. */
  async run(transaction: Transaction, message: Message, done: () => Promise<unknown>): Promise<void> {
    const loan = new Loan(transaction.client);
    const controller = new AbortController();
    const finish = async (): Promise<void> => {
      try {
        await this.#call(loan, message, controller.signal);
        loan.checkCursors();
        await done();
        loan.checkComplete();
      } catch (error) {
        // Here the timeout still applies, and it must: ROLLBACK waits for the statements of other branches.
        await (loan.mayBlock ? transaction.kill() : transaction.rollBack(error));
        throw error;
      }
    };
    const { timeoutMs } = this.#policy;
    if (timeoutMs === undefined) return finish();

    let timer: NodeJS.Timeout | undefined;
    const timeout = new Promise<"timeout">((resolve) => (timer = after(timeoutMs, () => resolve("timeout"))));
    if ((await Promise.race([finish(), timeout]).finally(() => clearTimeout(timer))) !== "timeout") return;
    const error = new Error(`the handler has exceeded its timeout of ${timeoutMs} ms`);
    error.name = "TimeoutError";
    loan.revoke();
    controller.abort(error);
    await transaction.kill();
    throw error;
  }

  async #call(loan: Loan, message: Message, signal: AbortSignal): Promise<void> {
    // A handler can outlive its session. If its message were started again and again, it would occupy every worker.
    const key = JSON.stringify([message.context ?? null, message.id]);
    if (this.#running.has(key)) throw new Error("an earlier handler of this message is still running");
    this.#running.add(key);
    const warning = `the handler of message ${JSON.stringify(message.id)} has outlived its lease`;
    const lease = after(this.#policy.leaseMs, () => this.#warn(warning)).unref();
    try {
      const result = await this.#handle(loan.db, message, signal);
      if (types.isGeneratorObject(result)) throw new TypeError("the handler has returned a generator, which has not run");
    } finally {
      loan.revoke();
      clearTimeout(lease);
      this.#running.delete(key);
    }
  }
}
