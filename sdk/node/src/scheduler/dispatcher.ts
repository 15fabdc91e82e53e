// Runs the messages of a broker's loop while the loop reads on, so that a slow one holds back only its own key (K1).
//
// The loop adds its records to a Queue. The dispatcher starts a *task* for each *share* that is due, which is one message,
// a batch or a list. A task gets a permit and a connection, takes a share, and runs one transaction. It repeats that
// until no share is due.
//
// Whatever is not in that transaction goes back to the queue, so that it does not wait behind a slow message. Only the
// parts of a failed list stay with their task, because a later share would mix them with other messages.

import type { Pool } from "pg";
import { lacksSequence, sqlstateOf } from "../inbox/errors.js";
import { warnOnce } from "../inbox/log.js";
import { payloadBytes, type Delivery, type Message } from "../inbox/message.js";
import { Bell, now } from "../inbox/time.js";
import { MIN_MESSAGES_PER_TASK } from "../processing/bulk.js";
import { jobOf, type Job, type Mark } from "../processing/job.js";
import { Caller } from "../processing/permits.js";
import { DEFAULT_LIST_SIZE, type Settings } from "../processing/policy.js";
import type { Outcome, Processor } from "../processing/processor.js";
import { forgetSearch } from "../processing/search.js";
import { onAbort, pause, unlessAborted } from "../processing/signals.js";
import { countRefusal } from "../processing/telemetry.js";
import { Caution, type Running } from "./caution.js";
import { keysOf, maxTasks, shareSize } from "./concurrency.js";
import { Queue, type Arrival, type Size } from "./queue.js";

/** The wait before a broker's loop repeats messages. */
export const REPEAT_MS = 1000;
/**
 * A bulk handler's short list does not start beside one that is younger than this. Many short lists would only fill the
 * CPUs, and would deadlock if they lock rows in no fixed order.
 */
const LIST_INTERVAL_MS = 20;

/** What a task has taken from the queue. It has no jobs between two shares. */
interface Share extends Running {
  readonly jobs: Job[];
  takenAt: number;
  /** Whether another share has run beside it. */
  hasCompany: boolean;
}

/** What the dispatcher needs from its consumer. */
export interface Host {
  readonly pool: Pool;
  readonly settings: Settings;
  newProcessor(): Processor;
  /** Keeps the workers from seeming idle only because their last poll has skipped the context of one of these jobs. */
  askForFreshPoll(jobs: Job[]): void;
  /** Wakes the workers for the messages that were stored, and waits if they are behind (W31). */
  considerWorkers(outcomes: Outcome[]): Promise<void>;
}

/** What the dispatcher needs from the broker's loop, which gives it a ticket with each message. */
export interface Source<Ticket> {
  /** After this, no further transaction starts. */
  readonly halt: AbortSignal;
  /** The inbox has the messages of these tickets. */
  finish(tickets: Ticket[]): void;
  /** Logs that messages will be repeated after this error, or ends the loop if no repeat can help. */
  report(error: unknown): void;
}

export class Dispatcher<Ticket> {
  readonly #host: Host;
  readonly #settings: Settings;
  readonly #processor: Processor;
  readonly #maxTasks: number;
  readonly #source: Source<Ticket>;
  readonly #halt: AbortSignal;
  readonly #queue = new Queue<Job, Ticket>();
  /** Those that have jobs. */
  readonly #shares = new Set<Share>();
  readonly #caution = new Caution();
  /** Wakes run(). */
  readonly #changed = new Bell();
  #tasks = 0;
  /** How many tasks are in a transaction. */
  #transactions = 0;
  /**
   * How many tasks are on their way to a share that is due, so that no others start for it. This never exceeds the shares
   * that are due: a task that is still logging in after its share is gone must not hold up the next share.
   */
  #coming = 0;
  /** Whether an error may concern all messages, and none has finished since. */
  #isFailing = false;
  /** The last message that #retryOne() has brought back. */
  #probe: Job | undefined;
  #retryAt = -Infinity;
  /** Whether the loop will add no further message. */
  #hasEnded = false;
  /** How many messages a bulk handler would finish in half its timeout, at its last speed. */
  #fitting = 0;
  #takenAt = -Infinity;
  #finishedAt = -Infinity;
  #warnedAt = -Infinity;
  /** Resolves when all tasks that wait for the workers have done so. */
  #backpressure = Promise.resolve();

  constructor(host: Host, source: Source<Ticket>) {
    this.#host = host;
    this.#settings = host.settings;
    this.#processor = host.newProcessor();
    this.#maxTasks = maxTasks(this.#newCaller(), host.settings);
    this.#source = source;
    this.#halt = source.halt;
  }

  get unfinished(): { count: number; bytes: number } {
    return { count: this.#queue.unfinishedCount, bytes: this.#queue.bytes };
  }

  /** The oldest unfinished message. */
  get oldest(): Message | undefined {
    return this.#queue.oldest?.message;
  }

  add(messages: Delivery[], tickets: Ticket[], marks: (Mark | undefined)[]): void {
    this.#queue.add(messages.map((it, index) => arrivalOf({ ...jobOf(it, false), mark: marks[index] }, tickets[index]!)));
    this.#changed.ring();
  }

  /**
   * Starts tasks. It resolves after the halt when no task has a share, or after end() when all messages are finished.
   * Only this loop starts tasks, so every handler inherits its asynchronous context, and not that of an earlier message.
   */
  async run(): Promise<void> {
    const unlisten = onAbort(this.#halt, () => this.#changed.ring());
    while (!this.#isOver) await this.#changed.wait(Math.min(this.#retryOne(), this.#startTasks()));
    unlisten();
  }

  end(): void {
    this.#hasEnded = true;
    this.#changed.ring();
  }

  /** For the shutdown timeout. It aborts the running transactions, whose messages use no attempt, and ends run(). */
  cancel(): void {
    this.#processor.cancel();
    this.#changed.ring();
  }

  get #isOver(): boolean {
    if (this.#halt.aborted) return this.#queue.takenCount === 0 || this.#processor.isCancelled;
    return this.#hasEnded && this.#queue.unfinishedCount === 0;
  }

  /**
   * Gives the messages that are set aside one try a second, in turn. In an outage, any other message goes first. Returns
   * after how long the next try is due.
   */
  #retryOne(): number {
    if (this.#queue.asideCount === 0 || (this.#isFailing && this.#queue.readyCount > 0)) return Infinity;
    if (now() >= this.#retryAt) [this.#probe, this.#retryAt] = [this.#queue.bringBack(), now() + REPEAT_MS];
    return this.#retryAt - now();
  }

  /** Starts a task for each share that is due and has none. Returns after how long another share can become due. */
  #startTasks(): number {
    const due = this.#sharesDue;
    const count = Math.max(Math.min(due - this.#coming, this.#maxTasks - this.#tasks), 0);
    this.#tasks += count;
    this.#coming = Math.min(this.#coming + count, due);
    for (let started = 0; started < count; started++) void this.#runTask();
    return due === 0 && this.#queue.readyCount > 0 && !this.#halt.aborted ? this.#msUntilNextShare : Infinity;
  }

  /** Lists start one at a time. Each start wakes run(), which then looks at what is left. */
  get #sharesDue(): number {
    const { readyCount } = this.#queue;
    if (readyCount === 0 || this.#halt.aborted || this.#msUntilNextShare > 0) return 0;
    return this.#settings.isBulk || this.#isFailing ? 1 : Math.ceil(readyCount / this.#shareSize.enough);
  }

  /** An outage costs one try a second, however many keys wait. */
  get #msUntilNextShare(): number {
    if (this.#isFailing) return this.#takenAt + REPEAT_MS - now();
    return this.#settings.isBulk && this.#shares.size > 0 ? this.#nextListAt - now() : 0;
  }

  /** When a list may start beside the running ones. */
  get #nextListAt(): number {
    const { batchSize } = this.#settings;
    const isLong = this.#queue.canFill(Math.min(MIN_MESSAGES_PER_TASK, batchSize));
    const dueAt = isLong ? -Infinity : this.#takenAt + LIST_INTERVAL_MS;
    if (!this.#caution.covers(now())) return dueAt;
    const messages = isLong ? Math.min(this.#queue.unfinishedCount, batchSize) : 0;
    return Math.max(dueAt, this.#caution.nextListAt([...this.#shares], messages));
  }

  /** Spreads the unfinished messages over the tasks. Lists are not made shorter than their default for that. */
  get #shareSize(): Size {
    const { isBulk, batchSize, timeoutMs } = this.#settings;
    // A list that outlasts the timeout runs twice.
    const isLimited = isBulk && timeoutMs !== undefined;
    const most = isLimited ? Math.max(this.#fitting, MIN_MESSAGES_PER_TASK, Math.ceil(batchSize / this.#maxTasks)) : Infinity;
    const perTask = Math.max(Math.ceil(this.#queue.unfinishedCount / this.#maxTasks), isBulk ? DEFAULT_LIST_SIZE : 1);
    return { enough: shareSize(this.#processor, isBulk, perTask), most: shareSize(this.#processor, isBulk, most) };
  }

  /** Never rejects. The share outlives each error, so that its messages always go back to the queue. */
  async #runTask(): Promise<void> {
    const caller = this.#newCaller();
    const share: Share = { jobs: [], takenAt: -Infinity, hasCompany: false, activeAt: -Infinity, hasConflicted: false, usefulMs: 0 };
    try {
      for (let goesOn = true; goesOn; ) {
        const outcomes = await caller.run(() => caller.note(this.#transact(share)), this.#halt);
        if (share.jobs.length === 0) break;
        const goesBackWhole = this.#noteConflict(share);
        await this.#yieldToWorkers(share.jobs, outcomes);
        this.#finish(share.jobs.splice(0, outcomes.length));
        goesOn = this.#goesOn(share, goesBackWhole);
      }
    } catch (error) {
      if (share.jobs.length > 0) this.#setAside(share, error);
      else await this.#pauseAfterRefusal(error);
    }
    this.#keep(share, 0);
    this.#tasks--;
    this.#coming = Math.max(this.#coming - 1, 0);
    this.#changed.ring();
  }

  /** Fills an empty share, and runs its first transaction. The share is empty afterwards if nothing may start. */
  async #transact(share: Share): Promise<Outcome[]> {
    // The connection comes before the share, so that a slow login or a full server holds up no message.
    const connected = await this.#processor.inbox.connect();
    if (this.#halt.aborted) this.#keep(share, 0);
    else if (share.jobs.length === 0 && this.#sharesDue > 0) this.#take(share);
    const [first] = share.jobs;
    if (first === undefined) {
      connected.releaseUnused();
      return [];
    }
    const start = now();
    first.hasConflicted = false;
    this.#transactions++;
    const outcomes = await this.#processor.processNext(share.jobs, connected).finally(() => this.#transactions--);
    this.#noteSpeed(share, outcomes, Math.max(now() - start, 1)); // tests freeze clocks
    return outcomes;
  }

  #take(share: Share): void {
    share.jobs.push(...this.#queue.take(this.#shareSize));
    share.takenAt = share.activeAt = this.#takenAt = now();
    [share.hasConflicted, share.usefulMs] = [false, 0];
    this.#shares.add(share);
    for (const it of this.#shares) it.hasCompany = this.#shares.size > 1;
    this.#keep(share, this.#processor.nextLength(share.jobs));
    this.#coming = Math.min(Math.max(this.#coming - 1, 0), this.#sharesDue);
  }

  /** Gives back all but the first messages of a share. */
  #keep(share: Share, count: number): void {
    for (const job of share.jobs.splice(count)) {
      forgetSearch(job);
      this.#queue.giveBack(job);
    }
    if (share.jobs.length === 0) this.#shares.delete(share);
    this.#changed.ring();
  }

  #noteSpeed(share: Share, outcomes: Outcome[], ms: number): void {
    const processed = outcomes.filter((it) => it === "processed").length;
    this.#fitting = Math.floor(((processed / ms) * (this.#settings.timeoutMs ?? 0)) / 2);
    this.#caution.noteTransaction(share, ms, processed > 0, now());
  }

  /** Returns whether a list has conflicted and goes back whole, because its parts would conflict with other lists again. */
  #noteConflict(share: Share): boolean {
    if (!this.#settings.isBulk || !share.jobs[0]?.hasConflicted) return false;
    if (!share.hasCompany || this.#caution.covers(share.takenAt)) {
      const givesWay = this.#caution.mustGiveWay(share.takenAt, [...this.#shares].filter((it) => it !== share));
      [share.hasConflicted, share.activeAt] = [!givesWay, now()];
      return givesWay;
    }
    this.#caution.begin(now());
    const advice = ": let the handler lock its rows in sorted order, at READ COMMITTED";
    warnOnce(this.#settings, "lists have conflicted with each other, so fewer run at once for ten minutes", advice);
    return true;
  }

  #finish(jobs: Job[]): void {
    if (jobs.length === 0) return;
    this.#source.finish(jobs.map((it) => this.#queue.finish(it)));
    const mayBeCured = this.#isFailing || jobs[0] === this.#probe;
    while (mayBeCured && this.#queue.asideCount > 0) this.#queue.bringBack();
    [this.#isFailing, this.#finishedAt] = [false, now()];
  }

  /** Gives back the rest of the share, unless that is the parts of a failed list. Returns whether the task has more to do. */
  #goesOn(share: Share, goesBackWhole: boolean): boolean {
    const hasParts = share.jobs.some((it) => it.endsPart) && !goesBackWhole && !this.#halt.aborted;
    this.#keep(share, hasParts ? share.jobs.length : 0);
    if (hasParts) return true;
    if (this.#sharesDue === 0) return false;
    this.#coming++;
    return true;
  }

  /**
   * Lets busy workers catch up with the messages that were stored. The task keeps their keys meanwhile, so the next
   * messages of those keys wait, and others go on. Tasks wait one after the other: each wait has a time limit, so waits
   * side by side could let the loop store faster than the workers drain.
   */
  #yieldToWorkers(share: Job[], outcomes: Outcome[]): Promise<unknown> {
    if (!outcomes.includes("not_taken")) return this.#host.considerWorkers(outcomes);
    this.#host.askForFreshPoll(share);
    this.#backpressure = this.#backpressure.then(() => this.#host.considerWorkers(outcomes));
    return unlessAborted(this.#halt, this.#backpressure);
  }

  /**
   * Sets the share's first message aside, for which the inbox has thrown. The other messages are slowed down only if the
   * error is news, and may concern them too. An error of class 22 is about this message's values.
   */
  #setAside(share: Share, error: unknown): void {
    this.#keep(share, 1);
    if (this.#queue.asideCount === 0) this.#retryAt = now() + REPEAT_MS;
    for (const job of share.jobs.splice(0)) {
      forgetSearch(job);
      job.runsAlone = "failed";
      const isNews = this.#queue.setAside(job);
      this.#isFailing ||= isNews && !sqlstateOf(error)?.startsWith("22");
    }
    if (lacksSequence(error)) this.#source.report(error);
    else this.#warnOnceASecond(error);
  }

  /** The task has got no permit or no connection. That is no outage if other tasks finish messages, or are in a transaction. */
  async #pauseAfterRefusal(error: unknown): Promise<void> {
    const refusedAt = now();
    await pause(REPEAT_MS, this.#halt);
    const othersWork = this.#finishedAt >= refusedAt || this.#transactions > 0;
    const waiting = this.#queue.oldestReady;
    if (this.#halt.aborted || !waiting || othersWork) return;
    countRefusal(this.#settings.name, waiting.message, error);
    this.#warnOnceASecond(error);
  }

  #warnOnceASecond(error: unknown): void {
    if (now() < this.#warnedAt + REPEAT_MS) return;
    this.#warnedAt = now();
    this.#source.report(error);
  }

  #newCaller(): Caller {
    return new Caller(this.#host.pool, this.#host.settings, { mayGoWithout: false });
  }
}

function arrivalOf<Ticket>(job: Job, ticket: Ticket): Arrival<Job, Ticket> {
  const { message, args } = job;
  const bytes = payloadBytes(message) + (message.messageKey?.length ?? 0) + String(args.headers).length;
  return { message: job, ticket, keys: keysOf(job), bytes };
}
