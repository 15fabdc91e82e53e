import { AsyncResource } from "node:async_hooks";
import { types } from "node:util";
import type { PoolClient } from "pg";
import { wrongType } from "../inbox/errors.js";
import { warn, warnOnce } from "../inbox/log.js";
import { copyOf, type Message } from "../inbox/message.js";
import { after, clearTimeout } from "../inbox/time.js";
import type { Transaction } from "../inbox/transaction.js";
import { NeedsIsolation } from "./isolation.js";
import type { Job } from "./job.js";
import { Loan } from "./loan.js";
import type { Settings } from "./policy.js";

/** Without the option timeoutMs, a handler may run for so many leases, but at least for MIN_DEFAULT_TIMEOUT_MS (W22). */
const DEFAULT_TIMEOUT_LEASES = 10;
const MIN_DEFAULT_TIMEOUT_MS = 300_000;

/**
 * Writes through `db`, and throws to roll back. A consumer always passes `signal`, and aborts it to cancel the handler.
 * bulk() takes a `Handler<Message[]>`.
 */
export type Handler<Input = Message> = (db: PoolClient, message: Input, signal?: AbortSignal) => Promise<unknown>;

export type HandlerWithSignal<Input = Message> = (db: PoolClient, message: Input, signal: AbortSignal) => Promise<unknown>;

export function checkHandler(handle: unknown): void {
  if (typeof handle !== "function" || types.isGeneratorFunction(handle)) throw wrongType("the handler", "an async function", handle);
}

/** Runs the handler of one consumer, and knows for which messages it is still running. */
export class Runner {
  readonly #handle: HandlerWithSignal<Message[]>;
  readonly #settings: Settings;
  readonly #running = new Set<string>();

  constructor(handle: HandlerWithSignal<Message[]>, settings: Settings) {
    this.#handle = handle;
    this.#settings = settings;
  }

  /**
   * Calls the handler once for messages that the inbox has taken, and waits for the queries that it has queued. The
   * timeout covers both. Returns the handler's loan of the connection, which is revoked by then.
   */
  async run(transaction: Transaction, jobs: Job[]): Promise<Loan> {
    const loan = new Loan(transaction, (asked, running) => this.#onWeakIsolation(asked, running));
    const controller = new AbortController();
    const timer = after(timeoutOf(this.#settings), () => transaction.abort(timeoutError(this.#settings)));
    transaction.hasRunHandler = true;
    transaction.onAbort = (reason) => {
      clearTimeout(timer); // the handler may never end, and the process must be able to exit
      loan.revoke();
      controller.abort(reason);
    };
    try {
      await this.#call(loan, jobs, controller.signal);
      loan.checkClosed();
      await transaction.checkIntact();
      loan.checkComplete();
      return loan;
    } catch (error) {
      // We roll back here, while the timeout still applies, because ROLLBACK waits for statements that the handler has
      // left running.
      await (loan.mayBlock ? transaction.kill() : transaction.rollBack(error));
      // The handler may have replaced the error of its BEGIN, even with Permanent.
      throw loan.nesting.failure instanceof NeedsIsolation ? loan.nesting.failure : error;
    } finally {
      clearTimeout(timer);
      transaction.onAbort = undefined;
    }
  }

  /** A savepoint in a test's transaction cannot have a level of its own. */
  #onWeakIsolation(asked: string, running: string): boolean {
    const { testPool } = this.#settings;
    const result = testPool ? ": testPool cannot change the level" : ": the handler is repeated at that level, unless you set the option isolation";
    warnOnce(this.#settings, `a nested transaction asks for ${asked}, but runs at ${running}`, result);
    return !testPool;
  }

  async #call(loan: Loan, jobs: Job[], signal: AbortSignal): Promise<void> {
    // A handler can outlive its database session, and its message can then be taken again. If we started it each time,
    // one message that hangs would occupy every worker (W21).
    if (jobs.some((it) => this.#running.has(it.key))) throw new Error("an earlier handler of this message is still running");
    // Only a call with one message counts as running. If a list hangs because of one message, the others could
    // otherwise not run again, and would fail too.
    const only = jobs.length === 1 ? jobs[0] : undefined;
    if (only) this.#running.add(only.key);
    const logOverdue = (): void => {
      const others = only ? "" : ` and ${jobs.length - 1} more`;
      warn(this.#settings, `the handler of message ${JSON.stringify(jobs[0]?.message.id)}${others} has outlived its lease`);
    };
    const lease = after(this.#settings.leaseMs, logOverdue).unref();
    try {
      const messages = jobs.map((it) => copyOf(it.message));
      // What the handler enters in an AsyncLocalStorage must not reach the next handler of its batch.
      const result = await new AsyncResource("InboxHandler").runInAsyncScope(this.#handle, undefined, loan.db, messages, signal);
      if (types.isGeneratorObject(result)) throw new TypeError("the handler has returned a generator, which has not run");
    } finally {
      loan.revoke();
      clearTimeout(lease);
      if (only) this.#running.delete(only.key);
    }
  }
}

function timeoutOf({ timeoutMs, leaseMs }: Settings): number {
  return timeoutMs ?? Math.max(DEFAULT_TIMEOUT_LEASES * leaseMs, MIN_DEFAULT_TIMEOUT_MS);
}

function timeoutError(settings: Settings): Error {
  const advice = settings.timeoutMs === undefined ? ", which is the default: if it needs longer, set the option timeoutMs" : "";
  return Object.assign(new Error(`the handler has exceeded its timeout of ${timeoutOf(settings)} ms${advice}`), { name: "TimeoutError" });
}
