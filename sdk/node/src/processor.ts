// Takes messages, runs their handlers, and records their failures: one by one, or in batches.

import { MIN_BATCH, type BatchSize } from "./batch-size.js";
import { decisionOf, Postpone } from "./errors.js";
import type { Runner } from "./handler.js";
import type { Inbox } from "./inbox.js";
import type { Loan } from "./loan.js";
import { logFailure } from "./log.js";
import type { Job } from "./message.js";
import type { Settings } from "./policy.js";
import { Attempt } from "./telemetry.js";
import type { Transaction } from "./transaction.js";

/** `not_taken` is a duplicate, or a message that is stored for later. */
export type Outcome = "processed" | "not_taken" | "retry" | "postponed" | "dead_letter";

const FAILED_TAKE_DELAY_MS = 1000;
/** A delay of 0 would give the message back, and it would run again at once, before all others (W9). */
const MIN_DELAY_MS = 100;
/** Batches that update the same rows deadlock, and PostgreSQL would notice that only after a second (W36). */
const BATCH_LOCK_TIMEOUT_MS = 20;

export class Processor {
  readonly inbox: Inbox;
  readonly size: BatchSize;
  readonly #runner: Runner;
  readonly #settings: Settings;
  /** The open transactions, each with the time at which its running handler has started. */
  readonly #open = new Map<Transaction, { handlerSince?: number }>();
  #cancellation: Error | undefined;

  constructor(inbox: Inbox, runner: Runner, settings: Settings, size: BatchSize) {
    this.inbox = inbox;
    this.size = size;
    this.#runner = runner;
    this.#settings = settings;
  }

  get isCancelled(): boolean {
    return this.#cancellation !== undefined;
  }

  /** How many transactions wait for a handler that has outlived its lease. */
  get overdue(): number {
    const limit = performance.now() - this.#settings.leaseMs;
    return [...this.#open.values()].filter(({ handlerSince = Infinity }) => handlerSince < limit).length;
  }

  /** From now on, the calls that process messages reject, and record no failure. */
  cancel(reason: Error): void {
    this.#cancellation = reason;
    for (const transaction of this.#open.keys()) transaction.abort(reason);
  }

  async process(job: Job): Promise<Outcome> {
    const attempt = this.#newAttempt(job);
    try {
      const outcome = await attempt.run(() => this.#processAlone(job, attempt));
      attempt.end(outcome);
      return outcome;
    } catch (error) {
      attempt.fail(error);
      attempt.end("error");
      throw error;
    }
  }

  /**
   * Processes the first job, or a batch that begins with it, and returns their outcomes. A failed batch returns none,
   * and the next calls go another way. Only a message that runs by itself can make it reject, apart from cancel().
   */
  async processNext(jobs: Job[]): Promise<Outcome[]> {
    const [first] = jobs;
    if (first === undefined) return [];
    // The messages before one that has failed stay together, although the size has shrunk since.
    const end = jobs.findIndex((it) => it.runsAlone || it.isPolled !== first.isPolled);
    const batch = jobs.slice(0, jobs[end]?.runsAlone === "failed" ? end : Math.min(this.size.current, end < 0 ? Infinity : end));
    if (batch.length >= MIN_BATCH) return this.#processBatch(batch);

    const start = performance.now();
    const outcome = await this.process(first);
    if (outcome === "processed" || outcome === "not_taken") this.size.afterSingle(performance.now() - start);
    return [outcome];
  }

  async fail(job: Job, error: unknown): Promise<Outcome> {
    const recorded = await this.inbox.recordFailure(job.args, error);
    return this.#logged(job, error, recorded === "ignored" ? "not_taken" : recorded);
  }

  async #processAlone(job: Job, attempt: Attempt): Promise<Outcome> {
    let isTaken = false;
    try {
      return await this.#transact(async (transaction) => {
        isTaken = await this.inbox.take(transaction, job.args);
        if (!isTaken) return "not_taken";
        await this.#handle(transaction, job, () => this.inbox.done(transaction));
        return "processed";
      });
    } catch (error) {
      if (this.#cancellation) throw this.#cancellation;
      const decision = decisionOf(error);
      if (decision instanceof Postpone) return this.#postpone(job, Math.max(decision.delayMs, MIN_DELAY_MS));
      attempt.fail(error);
      // If the take itself has failed, say after a lock timeout, no handler ran, and no attempt is used.
      return isTaken ? this.fail(job, error) : this.#logged(job, error, await this.#postpone(job, FAILED_TAKE_DELAY_MS));
    }
  }

  /** Never records a failure: it may be caused by a neighbour, or by the short lock timeout (W35). */
  async #processBatch(jobs: Job[]): Promise<Outcome[]> {
    const start = performance.now();
    const attempts = new Map<Job, Attempt>();
    let running: Job | undefined;
    try {
      const areTaken = await this.#transact(async (transaction) => {
        const results = await this.inbox.takeBatch(transaction, jobs.map((it) => it.args));
        const loans: Loan[] = [];
        for (const job of jobs.filter((_, index) => results[index])) {
          const attempt = this.#newAttempt(job);
          attempts.set((running = job), attempt);
          loans.push(await attempt.run(() => this.#handle(transaction, job, () => transaction.checkIntact())));
        }
        running = undefined;
        if (loans.length > 0) await this.inbox.done(transaction);
        for (const loan of loans) loan.checkComplete();
        return results;
      }, BATCH_LOCK_TIMEOUT_MS);
      this.size.afterBatch(performance.now() - start, jobs.length);
      return jobs.map((job, index) => {
        const outcome = areTaken[index] ? "processed" : "not_taken";
        (attempts.get(job) ?? this.#newAttempt(job)).end(outcome);
        return outcome;
      });
    } catch {
      for (const attempt of attempts.values()) attempt.end("repeated");
      if (this.#cancellation) throw this.#cancellation;
      this.size.afterFailedBatch();
      for (const job of running ? [running] : jobs) job.runsAlone = "failed";
      return [];
    }
  }

  async #transact<T>(work: (transaction: Transaction) => Promise<T>, lockTimeoutMs?: number): Promise<T> {
    const transaction = await this.inbox.connect();
    if (this.#cancellation) void transaction.kill();
    this.#open.set(transaction, {});
    const modes = { isolation: this.#settings.isolation, lockTimeoutMs };
    return transaction.run(() => work(transaction), modes).finally(() => this.#open.delete(transaction));
  }

  #newAttempt(job: Job): Attempt {
    return new Attempt(this.#settings.name, job.message);
  }

  #handle(transaction: Transaction, job: Job, finish: () => Promise<void>): Promise<Loan> {
    const state = this.#open.get(transaction) ?? {};
    state.handlerSince = performance.now();
    return this.#runner.run(transaction, job.message, finish).finally(() => (state.handlerSince = undefined));
  }

  async #postpone(job: Job, delayMs: number): Promise<Outcome> {
    const recorded = await this.inbox.postpone(job.args, delayMs);
    return ({ retry: "postponed", dead_letter: "dead_letter", ignored: "not_taken" } as const)[recorded];
  }

  #logged(job: Job, error: unknown, outcome: Outcome): Outcome {
    logFailure(this.#settings, job.message, error, outcome);
    return outcome;
  }
}
