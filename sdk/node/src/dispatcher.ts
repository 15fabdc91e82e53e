// Runs the messages of a broker's loop while the loop reads on, so that a slow one holds back only its own key (K1).
//
// The loop adds its polls to a Queue. The dispatcher starts a *task* for each *share* that is due, which is one message,
// a batch or a list. A task gets a permit and a connection, takes a share, and runs one transaction. It repeats that
// until no share is due.
//
// Whatever is not in that transaction goes back to the queue, so that it does not wait behind a slow message. Only the
// parts of a failed list stay with their task, because a later share would mix them with other messages.

import type { Pool } from "pg";
import { MIN_MESSAGES_PER_TASK } from "./bulk.js";
import { keysOf, maxTasks, shareSize } from "./concurrency.js";
import { jobOf, payloadBytes, type Delivery, type Job } from "./message.js";
import { Caller } from "./permits.js";
import { DEFAULT_LIST_SIZE, type Settings } from "./policy.js";
import type { Outcome, Processor } from "./processor.js";
import { Queue, type Arrival, type Limits, type Size } from "./queue.js";
import { forgetSearch } from "./search.js";
import { onAbort, pause, unlessAborted } from "./signals.js";
import { Bell, now } from "./time.js";

const LIMITS: Limits = { unfinished: 5000, bytes: 64 * 2 ** 20, unacknowledged: 100_000 };

/** The wait before a broker's loop repeats messages. */
export const REPEAT_MS = 1000;
/**
 * A bulk handler's short list does not start beside one that is younger than this. Many short lists would only fill the
 * CPUs, and would deadlock if they lock rows in no fixed order.
 */
const LIST_INTERVAL_MS = 20;

/** Acknowledges one poll. It must not keep the poll's records, because up to 100,000 of them can wait for that. */
export type Receipt = () => void;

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

export class Dispatcher {
  readonly #host: Host;
  readonly #settings: Settings;
  readonly #processor: Processor;
  readonly #maxTasks: number;
  readonly #stop: AbortSignal;
  readonly #warn: (error: unknown) => void;
  readonly #queue = new Queue<Job, Receipt>(LIMITS);
  /** Wakes run(). */
  readonly #changed = new Bell();
  readonly #hasRoom = new Bell();
  #tasks = 0;
  /** How many tasks are in a transaction. */
  #transactions = 0;
  /**
   * How many tasks are on their way to a share that is due, so that no others start for it. This never exceeds the shares
   * that are due: a task that is still logging in after its share is gone must not hold up the next share.
   */
  #coming = 0;
  /** Whether a transaction has rejected, and no message has finished since. */
  #isFailing = false;
  /** How many messages a bulk handler would finish in half its timeout, at its last speed. */
  #fitting = 0;
  #takenAt = -Infinity;
  #finishedAt = -Infinity;
  #warnedAt = -Infinity;
  /** Resolves when all tasks that wait for the workers have done so. */
  #backpressure = Promise.resolve();

  /** `warn` logs that messages will be repeated after this error. */
  constructor(host: Host, stop: AbortSignal, warn: (error: unknown) => void) {
    this.#host = host;
    this.#settings = host.settings;
    this.#processor = host.newProcessor();
    this.#maxTasks = maxTasks(this.#newCaller(), host.settings);
    this.#stop = stop;
    this.#warn = warn;
  }

  addPoll(messages: Delivery[], receipt: Receipt): void {
    this.#queue.addPoll(messages.map((it) => arrivalOf(jobOf(it, false))), receipt);
    this.#changed.ring();
  }

  /** Resolves when the loop may read on, or when the signal is aborted. */
  async waitForRoom(signal: AbortSignal): Promise<void> {
    if (!this.#queue.hasRoom && !signal.aborted) await this.#hasRoom.wait(Infinity).finally(onAbort(signal, () => this.#hasRoom.ring()));
  }

  /**
   * Starts tasks, and acknowledges the finished polls in order. After the stop, it resolves when no task has a share.
   * Only this loop starts tasks, so every handler inherits its asynchronous context, and not that of an earlier message.
   */
  async run(): Promise<void> {
    const unlisten = onAbort(this.#stop, () => this.#changed.ring());
    for (;;) {
      for (const acknowledge of this.#queue.acknowledge()) acknowledge();
      if (this.#stop.aborted && (this.#queue.takenCount === 0 || this.#processor.isCancelled)) break;
      if (this.#queue.hasRoom) this.#hasRoom.ring();
      await this.#changed.wait(this.#startTasks());
    }
    unlisten();
  }

  /** For the shutdown timeout. It aborts the running transactions, whose messages use no attempt, and ends run(). */
  cancel(): void {
    this.#processor.cancel();
    this.#changed.ring();
  }

  /** Starts a task for each share that is due and has none. Returns after how long another share can become due. */
  #startTasks(): number {
    const due = this.#sharesDue;
    const count = Math.max(Math.min(due - this.#coming, this.#maxTasks - this.#tasks), 0);
    this.#tasks += count;
    this.#coming = Math.min(this.#coming + count, due);
    for (let started = 0; started < count; started++) void this.#runTask();
    return due === 0 && this.#queue.readyCount > 0 && !this.#stop.aborted ? this.#msUntilNextShare : Infinity;
  }

  /** Lists start one at a time. Each start wakes run(), which then looks at what is left. */
  get #sharesDue(): number {
    const { readyCount } = this.#queue;
    if (readyCount === 0 || this.#stop.aborted || this.#msUntilNextShare > 0) return 0;
    return this.#settings.isBulk || this.#isFailing ? 1 : Math.ceil(readyCount / this.#shareSize.enough);
  }

  /** An outage costs one try a second, however many keys wait. */
  get #msUntilNextShare(): number {
    const { isBulk, batchSize } = this.#settings;
    if (this.#isFailing) return this.#takenAt + REPEAT_MS - now();
    const isShortList = isBulk && this.#queue.takenCount > 0 && !this.#queue.canFill(Math.min(MIN_MESSAGES_PER_TASK, batchSize));
    return isShortList ? this.#takenAt + LIST_INTERVAL_MS - now() : 0;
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
    const share: Job[] = [];
    try {
      for (let goesOn = true; goesOn; ) {
        const outcomes = await caller.run(() => caller.note(this.#transact(share)), this.#stop);
        if (share.length === 0) break;
        await this.#yieldToWorkers(share, outcomes);
        goesOn = this.#finish(share, outcomes.length);
      }
    } catch (error) {
      await (share.length > 0 ? this.#pauseAfterFailure(share, error) : this.#pauseAfterRefusal(error));
    }
    this.#keep(share, 0);
    this.#tasks--;
    this.#coming = Math.max(this.#coming - 1, 0);
    this.#changed.ring();
  }

  /** Fills an empty share, and runs its first transaction. The share is empty afterwards if nothing may start. */
  async #transact(share: Job[]): Promise<Outcome[]> {
    // The connection comes before the share, so that a slow login or a full server holds up no message.
    const connected = await this.#processor.inbox.connect();
    if (this.#stop.aborted) this.#keep(share, 0);
    else if (share.length === 0 && this.#sharesDue > 0) this.#take(share);
    if (share.length === 0) {
      connected.releaseUnused();
      return [];
    }
    const start = now();
    this.#transactions++;
    const outcomes = await this.#processor.processNext(share, connected).finally(() => this.#transactions--);
    const speed = outcomes.filter((it) => it === "processed").length / Math.max(now() - start, 1); // tests freeze clocks
    this.#fitting = Math.floor((speed * (this.#settings.timeoutMs ?? 0)) / 2);
    return outcomes;
  }

  #take(share: Job[]): void {
    share.push(...this.#queue.take(this.#shareSize));
    this.#keep(share, this.#processor.nextLength(share));
    this.#takenAt = now();
    this.#coming = Math.min(Math.max(this.#coming - 1, 0), this.#sharesDue);
  }

  /** Gives back all but the first messages of a share. */
  #keep(share: Job[], count: number): void {
    for (const job of share.splice(count)) {
      forgetSearch(job);
      this.#queue.giveBack(job);
    }
    this.#changed.ring();
  }

  /** Finishes the first messages of a share. Returns whether the task has more to do. */
  #finish(share: Job[], count: number): boolean {
    for (const job of share.splice(0, count)) this.#queue.finish(job);
    if (count > 0) [this.#isFailing, this.#finishedAt] = [false, now()];
    const hasParts = share.some((it) => it.endsPart) && !this.#stop.aborted;
    this.#keep(share, hasParts ? share.length : 0);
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
    return unlessAborted(this.#stop, this.#backpressure);
  }

  /**
   * The share's first message waits here, so that another key gets the next try. If that succeeds, the error has
   * concerned only this message, and the others go on.
   */
  async #pauseAfterFailure(share: Job[], error: unknown): Promise<void> {
    this.#isFailing = true;
    this.#keep(share, 1);
    this.#warnOnceASecond(error);
    await pause(REPEAT_MS, this.#stop);
  }

  /** The task has got no permit or no connection. That is no outage if other tasks finish messages, or are in a transaction. */
  async #pauseAfterRefusal(error: unknown): Promise<void> {
    const refusedAt = now();
    await pause(REPEAT_MS, this.#stop);
    const othersWork = this.#finishedAt >= refusedAt || this.#transactions > 0;
    if (!this.#stop.aborted && this.#queue.readyCount > 0 && !othersWork) this.#warnOnceASecond(error);
  }

  #warnOnceASecond(error: unknown): void {
    if (now() < this.#warnedAt + REPEAT_MS) return;
    this.#warnedAt = now();
    this.#warn(error);
  }

  #newCaller(): Caller {
    return new Caller(this.#host.pool, this.#host.settings, { mayGoWithout: false });
  }
}

function arrivalOf(job: Job): Arrival<Job> {
  const { message, args } = job;
  const bytes = payloadBytes(message) + (message.messageKey?.length ?? 0) + String(args.headers).length;
  return { message: job, keys: keysOf(job), bytes };
}
