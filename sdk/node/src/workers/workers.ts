// One call of Consumer.work(): polls for stored messages, and divides them among the idle workers.
//
// What one worker gets is its *share*. The messages of one context in a poll are a *run*, which stays together. A
// *suspect* is a message whose lease has expired, so it may have crashed its process.

import type { Pool } from "pg";
import { DEADLINE_MS } from "../inbox/deadlines.js";
import { setUpError } from "../inbox/inbox.js";
import { warn } from "../inbox/log.js";
import { after, Bell, clearTimeout, now, waitAtMost } from "../inbox/time.js";
import { MIN_MESSAGES_PER_TASK } from "../processing/bulk.js";
import type { Job } from "../processing/job.js";
import { Permits } from "../processing/permits.js";
import { MAX_MESSAGES, type Settings } from "../processing/policy.js";
import type { Outcome, Processor } from "../processing/processor.js";
import { onAbort } from "../processing/signals.js";
import { WAIT_MS as DRAINING_MS } from "./backpressure.js";
import * as gate from "./gate.js";
import { Leases } from "./leases.js";
import { runOf, runsOf, spread } from "./runs.js";
import { PAUSE_MS, Trickle, type Flow } from "./trickle.js";

/**
 * The first wait after an empty poll, which then doubles. It is short, because a poll skips a context that the broker's
 * loop has locked for a moment (W19).
 */
const FIRST_WAIT_MS = 10;
const LONG_WAIT_MS = 1000;
const FAILED_POLL_WAIT_MS = 1000;
/** After this time, a worker gives back what it has not started, for other workers to take (W38). */
const SHARE_MS = 1000;
/**
 * A poll may fetch at least this many messages of each context. With only one, a busy context would need a poll for
 * every message (W19).
 */
const MIN_PER_CONTEXT = 4;

/** What the workers need from their consumer, whose subclass may override poll() and process(). */
export interface Source {
  readonly pool: Pool;
  poll(maxMessages: number, maxPerContext: number): Promise<Job[]>;
  processNext(jobs: Job[]): Promise<Outcome[]>;
  /** Tells the broker's loop, which may be waiting for the workers, how many messages they have finished. */
  report(finished: number): void;
}

/** Gives a share to a worker, and resolves when that worker is idle again. */
type Start = (share: Job[], flow: Flow) => Promise<void>;

const contextsOf = (jobs: Job[]): (string | null)[] => jobs.map((it) => it.message.context ?? null);

export class Workers {
  lastPoll: "succeeded" | "failed" | undefined;
  readonly #processor: Processor;
  readonly #settings: Settings;
  readonly #concurrency: number;
  readonly #stop: AbortSignal;
  readonly #source: Source;
  readonly #leases: Leases;
  readonly #trickle: Trickle;
  readonly #running = new Set<Promise<void>>();
  readonly #woken = new Bell();
  readonly #stopped = new Bell();
  /** The last wait after an empty poll, or 0 after a wake-up. */
  #waitMs = 0;
  /** How many of the running workers drain a backlog. The broker's loop slows down only for those (W31). */
  #draining = 0;
  #hadResult = false;
  /** Whether no poll has begun since askForFreshPoll(). */
  #mayHaveMissed = false;
  #finishedAt = -Infinity;
  /** The context of the message that was finished last. */
  #lastContext: string | null = null;

  constructor(processor: Processor, settings: Settings, concurrency: number, stop: AbortSignal, source: Source) {
    this.#processor = processor;
    this.#settings = settings;
    this.#concurrency = concurrency;
    this.#stop = stop;
    this.#source = source;
    this.#leases = new Leases(processor.inbox, settings);
    const enough = settings.isBulk ? Math.min(settings.batchSize, MIN_MESSAGES_PER_TASK) : 0;
    this.#trickle = new Trickle(enough, Math.min(PAUSE_MS, settings.pollIntervalMs));
  }

  get #idle(): number {
    return this.#concurrency - this.#running.size;
  }

  get isBusy(): boolean {
    return this.#draining > 0 || this.#hadResult || this.#mayHaveMissed || this.#trickle.followsBacklog;
  }

  /**
   * Is false if handlers that have outlived their lease hold every worker. With fewer such handlers, it is false once
   * no message has finished for a lease, because the other workers may be waiting for those handlers' connections
   * (W33).
   */
  get isAlive(): boolean {
    const { overdue } = this.#processor;
    return overdue === 0 || (overdue < this.#concurrency && now() - this.#finishedAt < this.#settings.leaseMs);
  }

  /** Ends the wait for the next poll. */
  readonly wake = (): void => {
    this.#waitMs = 0;
    this.#woken.ring();
  };

  wakeForPut(): void {
    this.#trickle.interrupt();
    this.wake();
  }

  wakeFromLongWait(): void {
    if (this.#waitMs > LONG_WAIT_MS) this.wake();
  }

  /**
   * If the workers have just finished a message in the context of one of these jobs, they count as busy until the end of
   * their next poll (K1). A poll skips a context while a message is being stored in it, so an earlier one may have found
   * nothing in a long backlog. A bulk handler's workers have their own answer to that, in trickle.ts.
   */
  askForFreshPoll(jobs: Job[]): void {
    if (this.#settings.isBulk || now() - this.#finishedAt > DRAINING_MS) return;
    if (this.#lastContext === null || !contextsOf(jobs).includes(this.#lastContext)) return;
    if (!this.isBusy) this.wake();
    this.#mayHaveMissed = true;
  }

  async run(): Promise<void> {
    const { shutdownTimeoutMs } = this.#settings;
    const { promise: ended, resolve, reject } = Promise.withResolvers<void>();
    let timer: NodeJS.Timeout | undefined;
    const cancel = (): void => {
      this.#processor.cancel();
      // The workers then give their messages back. That wait needs a limit, because they may not even get a connection.
      timer = after(DEADLINE_MS, resolve);
    };
    const unlisten = onAbort(this.#stop, () => {
      if (shutdownTimeoutMs !== undefined) timer = after(shutdownTimeoutMs, cancel);
      this.#stopped.ring();
      this.wake();
    });
    this.#loop().finally(() => this.#finish()).then(resolve, reject);
    await ended.finally(() => {
      unlisten();
      clearTimeout(timer);
    });
  }

  async #loop(): Promise<void> {
    while (!this.#stop.aborted) {
      if (gate.isClosed()) gate.whenOpen(this.wake);
      if (gate.isClosed() || this.#idle === 0) {
        await this.#woken.wait(Infinity);
        continue;
      }
      if (this.#trickle.msLeft > 0) {
        await this.#woken.wait(this.#trickle.msLeft);
        continue;
      }
      // We wait for a permit of the pool before the poll, so that no lease runs during that wait.
      const permits = Permits.ofWorkers(this.#source.pool, this.#settings);
      if (!(await permits.take(this.#stop))) return;
      if (gate.isClosed() || this.#stop.aborted) {
        permits.release(1);
        continue;
      }
      this.#waitMs = Math.min(Math.max(2 * this.#waitMs, FIRST_WAIT_MS), this.#settings.pollIntervalMs);
      try {
        await this.#pollAndStart(permits);
      } catch (error) {
        await this.#afterFailedPoll(error);
        continue;
      }
      // If wake() was called during the poll, #waitMs is 0, and we poll again at once. The poll may have missed the
      // message that has become due.
      if (this.#waitMs > 0) await this.#woken.wait(this.#waitMs);
    }
  }

  /**
   * Polls for as many idle workers as can get a permit, of which the caller has taken the first. Releases the permits
   * that stay unused.
   */
  async #pollAndStart(permits: Permits): Promise<void> {
    let unused = 1 + permits.takeFree(this.#idle - 1);
    const start: Start = (share, flow) => {
      unused--;
      return this.#start(share, flow, permits);
    };
    try {
      const suspect = await gate.track(this.#poll(unused, start));
      if (suspect === undefined) return;
      permits.release(unused - 1);
      unused = 1;
      await this.#runAlone(suspect, start);
    } finally {
      permits.release(unused);
    }
  }

  /**
   * Polls, and starts the messages. If the poll has a suspect, this returns it instead, after closing the gate that
   * keeps all other polls of the process from starting (W20).
   */
  async #poll(workers: number, start: Start): Promise<Job | undefined> {
    const size = this.#settings.isBulk ? this.#settings.batchSize : this.#processor.size;
    await this.#leases.giveBackOwed();
    this.#trickle.beginPoll();
    this.#hadResult ||= this.#mayHaveMissed; // busy until this poll has ended
    this.#mayHaveMissed = false;
    const jobs = await this.#source.poll(Math.min(workers * size, MAX_MESSAGES), Math.max(size, MIN_PER_CONTEXT));
    this.lastPoll = "succeeded";
    // With several contexts, more may be due, so we poll again at once. With only one, no other was due, and an
    // immediate poll would be empty.
    if (jobs.length > 0) this.#waitMs = runsOf(jobs).length > 1 ? 0 : Math.min(this.#waitMs, FIRST_WAIT_MS);
    const suspect = jobs.find((it) => it.runsAlone); // a poll returns nothing beside it
    if (suspect !== undefined) this.#trickle.noteSuspect();
    const contexts = contextsOf(jobs);
    const flow = this.#trickle.endPoll(contexts);
    this.#setHadResult(jobs.length > 0 && flow === "backlog");
    if (suspect === undefined) {
      for (const share of spread(jobs, this.#trickle.isShort(contexts) ? 1 : workers)) void start(share, flow);
    } else if (gate.isClosed()) {
      await this.#leases.giveBack(jobs);
    } else {
      gate.close();
      return suspect;
    }
    return undefined;
  }

  async #runAlone(suspect: Job, start: Start): Promise<void> {
    const { leaseMs } = this.#settings;
    const leaseEnd = now() + leaseMs;
    // The suspect waits for the other consumers' polls, but only for half its lease. If the lease expired, the inbox
    // would count that as a crash.
    if (await gate.pollsEnded(leaseMs / 2)) await waitAtMost(leaseEnd - now(), start([suspect], "backlog"));
    else await this.#leases.giveBack([suspect]);
    await gate.open();
  }

  async #afterFailedPoll(error: unknown): Promise<void> {
    this.#setHadResult(false);
    this.lastPoll = "failed";
    const fatal = setUpError(error, "poll");
    if (fatal) throw fatal;
    warn(this.#settings, `cannot poll: ${error}`);
    if (!this.#stop.aborted) await this.#stopped.wait(FAILED_POLL_WAIT_MS);
  }

  async #finish(): Promise<void> {
    this.#setHadResult(false);
    await Promise.all(this.#running);
    await this.#leases.giveBackOwed().catch((error) => warn(this.#settings, `cannot give messages back: ${error}`));
  }

  #setHadResult(hadResult: boolean): void {
    this.#hadResult = hadResult;
    this.#source.report(0);
  }

  #start(share: Job[], flow: Flow, permits: Permits): Promise<void> {
    if (flow === "backlog") this.#draining++;
    const worker: Promise<void> = permits.use(() => this.#workOn(share)).then(() => {
      if (flow === "backlog") this.#draining--;
      this.#trickle.endList(flow, contextsOf(share));
      this.#running.delete(worker);
      this.#source.report(0);
      this.wake();
    });
    this.#running.add(worker);
    return worker;
  }

  /** Never rejects. */
  async #workOn(share: Job[]): Promise<void> {
    let end = now() + SHARE_MS;
    let left = share;
    try {
      while (left.length > 0 && !this.#stop.aborted) {
        const before = left.length;
        left = await this.#workOnNext(left);
        // The parts of a failed list must be finished here. If they were given back, the next poll would join them, and
        // the whole list would fail again.
        const isSearching = left.some((it) => it.endsPart);
        // A failed batch finishes no job, and restarts the time. If its jobs were given back because it was slow, the
        // bad message might never run by itself.
        if (left.length === before) end = now() + SHARE_MS;
        else if ((now() > end && !isSearching) || gate.isClosed()) break;
      }
    } catch (error) {
      const [failed] = left;
      if (failed && !this.#processor.isCancelled) {
        const run = left.filter((it) => runOf(it) === runOf(failed));
        this.#leases.afterError(failed, run, error, this.#processor.mayCrashServer(failed));
        left = left.filter((it) => runOf(it) !== runOf(failed));
      }
    }
    await this.#leases.giveBack(left);
  }

  /** Returns the jobs that can still run. */
  async #workOnNext(jobs: Job[]): Promise<Job[]> {
    const outcomes = await this.#source.processNext(jobs);
    const [finished, left] = [jobs.slice(0, outcomes.length), jobs.slice(outcomes.length)];
    if (finished.length > 0) [this.#finishedAt, this.#lastContext] = [now(), finished.at(-1)?.message.context ?? null];
    this.#source.report(finished.length);
    const stops = new Map<unknown, Outcome | undefined>();
    for (const [index, job] of finished.entries()) if (outcomes[index] !== "processed") stops.set(runOf(job), outcomes[index]);
    // A run ends at its first message that is not processed. After a failure or a postponement, the inbox has ended the
    // lease of the whole run, and another worker may have the rest by now. After `not_taken`, we give the rest back
    // ourselves.
    await this.#leases.giveBack(left.filter((it) => stops.get(runOf(it)) === "not_taken"));
    return left.filter((it) => !stops.has(runOf(it)));
  }
}
