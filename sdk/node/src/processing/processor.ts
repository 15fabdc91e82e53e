// Takes messages, runs their handlers, and records their failures: one by one, in batches, or as lists.

import type { QueryResultRow } from "pg";
import { decisionOf, Postpone } from "../inbox/decisions.js";
import { isConflict, kindOf, mayBeInvalid, noteRecord } from "../inbox/errors.js";
import { BATCH_LIMITS, type Inbox } from "../inbox/inbox.js";
import { debugFailure, logFailure, warnOnce } from "../inbox/log.js";
import { payloadBytes } from "../inbox/message.js";
import { nextIteration, now } from "../inbox/time.js";
import { isInterruption, isOutage, type Isolation, type Transaction } from "../inbox/transaction.js";
import { MIN_BATCH, type BatchSize } from "./batch-size.js";
import { nextList } from "./bulk.js";
import type { Runner } from "./handler.js";
import { isStronger, NeedsIsolation } from "./isolation.js";
import type { Job } from "./job.js";
import type { ListLength } from "./list-length.js";
import type { Loan } from "./loan.js";
import { MAX_PAYLOAD_BYTES, type Settings } from "./policy.js";
import { splitAfterFailure, splitAfterOutage } from "./search.js";
import { Span } from "./telemetry.js";
import type { Turns } from "./turns.js";

/** `not_taken` is a duplicate, or a message that is stored for later. */
export type Outcome = "processed" | "not_taken" | "retry" | "postponed" | "dead_letter";

const OUTAGE_DELAY_MS = 1000;
/**
 * The shortest delay of a Postpone. With 0, the message would stay at the front of the queue, and run again in a busy
 * loop (W9).
 */
export const MIN_DELAY_MS = 100;
/**
 * A batch fails if one handler takes this long. The handler may have met the batch's lock_timeout of 20 ms and
 * swallowed the error, and it gains nothing from a batch anyway (W41).
 */
const SLOW_HANDLER_MS = 18;
const SLOW_HANDLER = new Error(`a handler that took ${SLOW_HANDLER_MS} ms or more`);
/** Rolls a transaction back that has taken a suspect of the Kafka loop. It is no failure. */
const MUST_STORE = new Error("the messages are stored instead");
/** Limits the size of #losses. If another process finishes one of its messages, nothing removes that entry. */
const MAX_LOSSES = 10_000;

/** What a processor learns from its transactions. All processors of a consumer have the same `lists` and `turns`. */
export interface Experience {
  readonly batches: BatchSize;
  readonly lists: ListLength;
  readonly turns: Turns;
}

export class Processor {
  readonly inbox: Inbox;
  readonly #size: BatchSize;
  readonly #lists: ListLength;
  readonly #turns: Turns;
  readonly #runner: Runner;
  readonly #settings: Settings;
  /** The open transactions, each with the time at which its running handler has started. */
  readonly #open = new Map<Transaction, { handlerSince?: number }>();
  /** For each message, how many of its handlers in a row have lost their connection without a recorded failure. */
  readonly #losses = new Map<string, number>();
  #cancellation: Error | undefined;

  constructor(inbox: Inbox, runner: Runner, settings: Settings, { batches, lists, turns }: Experience) {
    this.inbox = inbox;
    this.#size = batches;
    this.#lists = lists;
    this.#turns = turns;
    this.#runner = runner;
    this.#settings = settings;
  }

  /** How many messages the next transaction may have. */
  get size(): number {
    return this.#settings.isBulk ? this.#lists.current : this.#size.current;
  }

  get isCancelled(): boolean {
    return this.#cancellation !== undefined;
  }

  /** How many transactions wait for a handler that has outlived its lease. */
  get overdue(): number {
    const limit = now() - this.#settings.leaseMs;
    return [...this.#open.values()].filter(({ handlerSince = Infinity }) => handlerSince < limit).length;
  }

  mayCrashServer(job: Job): boolean {
    return (this.#losses.get(job.key) ?? 0) >= 2;
  }

  /**
   * Aborts the open transactions at the shutdown timeout (W32). From now on, the calls that process messages reject,
   * and record no failure.
   */
  cancel(): void {
    const reason = Object.assign(new Error("the shutdown timeout has passed"), { name: "AbortError" });
    this.#cancellation = reason;
    for (const transaction of this.#open.keys()) transaction.abort(reason);
  }

  async process(job: Job, connected?: Transaction): Promise<Outcome> {
    const span = this.#newSpan(job);
    try {
      const outcome = await span.run(() => this.#processAlone(job, span, connected));
      if (outcome === "processed" || outcome === "not_taken") this.#lists.afterFinished(1);
      span.end(outcome);
      return outcome;
    } catch (error) {
      span.fail(error);
      span.end("error");
      noteRecord(error, job.message.headers);
      throw error;
    }
  }

  /**
   * Runs one transaction: the first job, or a batch or list that begins with it. Returns the outcomes of the jobs that
   * it has finished, which are always the first ones.
   *
   * A batch or list that fails returns no outcome. It marks its jobs, so that the next calls run them in smaller parts.
   * Apart from cancel(), only a job that runs by itself can make this reject. The transaction runs on `connected`, or
   * else on a connection from the pool.
   */
  async processNext(jobs: Job[], connected?: Transaction): Promise<Outcome[]> {
    const [first] = jobs;
    if (first === undefined) return [];
    const next = jobs.slice(0, this.nextLength(jobs));
    if (this.#settings.isBulk) {
      const outcomes = next.length > 1 ? await this.#processList(next, connected) : [await this.process(first, connected)];
      this.#warnOfFruitlessSearch(jobs, outcomes);
      return outcomes;
    }
    if (next.length > 1) return this.#processBatch(next, connected);

    const start = now();
    const outcome = await this.process(first, connected);
    if (outcome === "processed" || outcome === "not_taken") this.#size.afterSingle(now() - start);
    return [outcome];
  }

  /** Returns how many of these jobs processNext() would run in its transaction. */
  nextLength(jobs: Job[]): number {
    const { length } = (this.#settings.isBulk ? nextList : nextBatch)(jobs, this.size);
    return length >= (this.#settings.isBulk ? 2 : MIN_BATCH) ? length : 1;
  }

  /** Returns whether it has stored a valid message that is new. An invalid one becomes a dead letter. */
  async store(job: Job): Promise<boolean> {
    try {
      const isNew = await this.inbox.put(job.args);
      if (isNew) job.mark?.noteStored();
      return isNew;
    } catch (error) {
      if (!mayBeInvalid(error)) throw error;
      await this.#fail(job, error);
      return false;
    }
  }

  async #fail(job: Job, error: unknown, lost?: Error): Promise<Outcome> {
    const recorded = await this.inbox.recordFailure(job.args, error, lost);
    return this.#logged(job, error, recorded === "ignored" ? "not_taken" : recorded);
  }

  async #processAlone(job: Job, span: Span, connected?: Transaction): Promise<Outcome> {
    const losses = this.#losses.get(job.key) ?? 0;
    this.#losses.delete(job.key);
    let taken: Transaction | undefined;
    try {
      return await this.#transact([job], connected, async (transaction) => {
        if (!(await this.inbox.take(transaction, job.args))) return "not_taken";
        if (job.mark) throw MUST_STORE;
        taken = transaction;
        await this.#finish(transaction, [await this.#handle(transaction, [job])]);
        return "processed";
      });
    } catch (error) {
      if (this.#cancellation) throw this.#cancellation;
      if (error === MUST_STORE) return this.store(job).then(() => "not_taken");
      if (raiseIsolation([job], error)) return this.#processAlone(job, span);
      if (taken && !isBlameless(error, true)) this.#lists.afterFailure();
      const decision = decisionOf(error);
      if (decision instanceof Postpone) return this.#postpone(job, Math.max(decision.delayMs, MIN_DELAY_MS));
      span.fail(error);
      job.hasConflicted = isConflict(error);
      if (isBlameless(error, taken !== undefined)) return this.#logged(job, error, await this.#postpone(job, OUTAGE_DELAY_MS));
      // Any other error of inbox_take may recur for ever. For a broker's message, we throw it, so that the growing lag
      // shows the problem. A postponement would hide it (W10). BEGIN can also refuse the level for which the handler has
      // asked, if a hook of the pool has already run a query, and that is the handler's failure.
      if (!taken && !job.isPolled && !job.isolation && !mayBeInvalid(error)) throw error;
      const lost = taken?.lost;
      return this.#fail(job, error, lost).catch((refusal) => {
        if (this.#losses.size === MAX_LOSSES) this.#losses.clear();
        if (lost) this.#losses.set(job.key, losses + 1);
        throw refusal;
      });
    }
  }

  /**
   * Runs the handler for each job, in one transaction. It never records a failure, because another message of the
   * batch, or the batch's short lock timeout, may have caused it. The job runs again by itself instead (W35).
   */
  async #processBatch(jobs: Job[], connected?: Transaction): Promise<Outcome[]> {
    const start = now();
    const { generation } = this.#size;
    const spans = new Map<Job, Span>();
    let running: Job | undefined;
    try {
      const areTaken = await this.#transact(jobs, connected, async (transaction, [before]) => {
        const results = await this.inbox.takeBatch(transaction, jobs.map((it) => it.args));
        const taken = jobs.filter((_, index) => results[index]);
        if (taken.some((it) => it.mark)) throw MUST_STORE;
        const loans: Loan[] = [];
        for (const job of taken) {
          const span = this.#newSpan(job);
          spans.set((running = job), span);
          const began = now();
          loans.push(await span.run(() => this.#handle(transaction, [job])));
          if (now() - began >= SLOW_HANDLER_MS) throw SLOW_HANDLER;
        }
        running = undefined;
        if (loans.length > 0) await this.#finish(transaction, loans, before?.lock_timeout);
        return results;
      }, BATCH_LIMITS);
      this.#size.afterBatch(generation, now() - start, jobs.length);
      return jobs.map((job, index) => {
        const outcome = areTaken[index] ? "processed" : "not_taken";
        (spans.get(job) ?? this.#newSpan(job)).end(outcome);
        return outcome;
      });
    } catch (error) {
      for (const span of spans.values()) span.end("repeated");
      if (this.#cancellation) throw this.#cancellation;
      if (error === MUST_STORE) return this.#storeAll(jobs);
      debugFailure(this.#settings, (running ? [running] : jobs).map((it) => it.message), error);
      if (running) raiseIsolation([running], error);
      this.#size.afterFailedBatch(generation, now() - start, running ? jobs.indexOf(running) + 1 : jobs.length);
      const reason = error === SLOW_HANDLER ? SLOW_HANDLER.message : kindOf(error);
      if (this.#size.keepsFailing) warnOnce(this.#settings, "batches keep failing, so most messages run one by one", `: ${reason}`);
      for (const job of running ? [running] : jobs) job.runsAlone = "failed";
      return [];
    }
  }

  /**
   * Calls a bulk handler once for all jobs. It never records a failure, because any message of the list may have caused
   * it. The list is split instead (W43).
   */
  async #processList(jobs: Job[], connected?: Transaction): Promise<Outcome[]> {
    const span = new Span(this.#settings.name, jobs.map((it) => it.message));
    let taken: Job[] = [];
    const takeAndHandle = async (transaction: Transaction): Promise<Outcome[]> => {
      const areTaken = await this.inbox.takeBatch(transaction, jobs.map((it) => it.args));
      taken = jobs.filter((_, index) => areTaken[index]);
      if (taken.some((it) => it.mark)) throw MUST_STORE;
      if (taken.length > 0) await this.#finish(transaction, [await this.#handle(transaction, taken)]);
      return areTaken.map((it) => (it ? "processed" : "not_taken"));
    };
    try {
      const outcomes = await span.run(() => this.#transact(jobs, connected, takeAndHandle));
      this.#lists.afterFinished(jobs.length);
      span.end(taken.length > 0 ? "processed" : "not_taken", outcomes);
      return outcomes;
    } catch (error) {
      span.end("repeated");
      if (this.#cancellation) throw this.#cancellation;
      if (error === MUST_STORE) return this.#storeAll(jobs);
      debugFailure(this.#settings, jobs.map((it) => it.message), error);
      if (raiseIsolation(jobs, error)) return this.#processList(jobs);
      for (const job of jobs) {
        job.hasConflicted = isConflict(error);
        delete job.isolation; // the handler may not ask for it when it gets only a part of the list
      }
      if (isBlameless(error, taken.length > 0)) splitAfterOutage(jobs);
      else splitAfterFailure(jobs, error);
      return [];
    }
  }

  /**
   * Stores all jobs of a batch or list that had a suspect, so that they keep their order. It ends at a job that it cannot
   * store, which then runs by itself, and reports its error.
   */
  async #storeAll(jobs: Job[]): Promise<Outcome[]> {
    const outcomes: Outcome[] = [];
    for (const job of jobs) {
      if (this.#cancellation) throw this.#cancellation;
      try {
        await this.store(job);
      } catch {
        job.runsAlone = "failed";
        break;
      }
      this.#newSpan(job).end("not_taken");
      outcomes.push("not_taken");
    }
    return outcomes;
  }

  /**
   * Warns if a list has failed, but all its parts have succeeded. Nothing else would reveal a handler that cannot cope
   * with lists, such as an upsert that names a key twice.
   */
  #warnOfFruitlessSearch(jobs: Job[], outcomes: Outcome[]): void {
    for (const [index, outcome] of outcomes.entries()) {
      const search = jobs[index]?.search;
      if (search && (outcome === "processed" || outcome === "not_taken") && --search.left === 0) {
        warnOnce(this.#settings, `lists fail although each of their messages succeeds: ${search.reason}`);
      }
    }
  }

  #transact<T>(
    jobs: Job[],
    connected: Transaction | undefined,
    work: (transaction: Transaction, shown: QueryResultRow[]) => Promise<T>,
    setUp?: string,
  ): Promise<T> {
    const modes = { isolation: this.#isolationOf(jobs), setUp };
    const transact = async (): Promise<T> => {
      const transaction = connected ?? (await this.inbox.connect());
      if (this.#cancellation) void transaction.kill();
      this.#open.set(transaction, {});
      return transaction.run((shown) => work(transaction, shown), modes).finally(() => this.#open.delete(transaction));
    };
    // The application has not chosen its concurrency for a level that the client has raised.
    return modes.isolation === this.#settings.isolation ? transact() : this.#turns.run(transact);
  }

  #isolationOf(jobs: Job[]): Isolation | undefined {
    let level = this.#settings.isolation;
    for (const { isolation } of jobs) if (isolation && isStronger(isolation, level)) level = isolation;
    return level;
  }

  #newSpan(job: Job): Span {
    return new Span(this.#settings.name, job.message);
  }

  #handle(transaction: Transaction, jobs: Job[]): Promise<Loan> {
    const state = this.#open.get(transaction) ?? {};
    state.handlerSince = now();
    return this.#runner.run(transaction, jobs).finally(() => (state.handlerSince = undefined));
  }

  /**
   * Calls inbox_done. If a handler has not awaited a query, an ORM sends it a few promises later, when the loan already
   * refuses it. We wait for that refusal, because a COMMIT would keep only a part of the handler's writes.
   */
  async #finish(transaction: Transaction, loans: Loan[], lockTimeout?: string): Promise<void> {
    await nextIteration();
    for (const loan of loans) loan.checkComplete();
    await this.inbox.done(transaction, lockTimeout);
  }

  async #postpone(job: Job, delayMs: number): Promise<Outcome> {
    const recorded = await this.inbox.postpone(job.args, delayMs);
    return ({ retry: "postponed", dead_letter: "dead_letter", ignored: "not_taken" } as const)[recorded];
  }

  #logged(job: Job, error: unknown, outcome: Outcome): Outcome {
    logFailure(this.#settings, job.message, error, outcome);
    debugFailure(this.#settings, [job.message], error);
    return outcome;
  }
}

/**
 * Returns whether the jobs must be repeated, because their handler needs a stronger isolation level. That happens only
 * once for each level, even if a wrapper of the pool keeps it from taking effect.
 */
function raiseIsolation(jobs: Job[], error: unknown): boolean {
  if (!(error instanceof NeedsIsolation) || jobs.some((it) => !isStronger(error.level, it.isolation))) return false;
  for (const job of jobs) job.isolation = error.level;
  return true;
}

/**
 * Whether the failure is an outage, or a timeout or conflict in inbox_take. Neither is the message's fault, so it uses
 * no attempt (W10).
 */
function isBlameless(error: unknown, isTaken: boolean): boolean {
  return !decisionOf(error) && (isOutage(error) || (!isTaken && isInterruption(error)));
}

/**
 * Returns the first jobs that can share a transaction. After a failed batch, all jobs before the bad one form the next
 * batch, although the failure has lowered the size.
 */
function nextBatch(jobs: Job[], size: number): Job[] {
  let bytes = 0;
  const end = jobs.findIndex(({ message, runsAlone, isPolled }) => {
    bytes += payloadBytes(message);
    return runsAlone || isPolled !== jobs[0]?.isPolled || bytes > MAX_PAYLOAD_BYTES;
  });
  return jobs.slice(0, jobs[end]?.runsAlone === "failed" ? end : Math.min(size, end < 0 ? Infinity : end));
}
