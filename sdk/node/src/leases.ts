import { sqlstateOf } from "./errors.js";
import type { Inbox } from "./inbox.js";
import { logFailure } from "./log.js";
import { keyOf, type Job } from "./message.js";
import type { Settings } from "./policy.js";
import { firstOfEachRun } from "./runs.js";
import { isOutage } from "./transaction.js";

/** After an outage, another process may be running the message. */
const LOCK_TIMEOUT_MS = 250;
/** Another process may finish an interrupted message, and then we never see it again. */
const MAX_INTERRUPTED = 10_000;

/** Gives back the polled messages that the workers do not finish. An expired lease would make them suspects. */
export class Leases {
  readonly #inbox: Inbox;
  readonly #settings: Settings;
  /** What could not be given back during an outage (W30). It stays small, because no poll starts until it is empty. */
  readonly #owed = new Set<Job>();
  /** The messages whose last run has met an outage. */
  readonly #interrupted = new Set<string>();

  constructor(inbox: Inbox, settings: Settings) {
    this.#inbox = inbox;
    this.#settings = settings;
  }

  /** Never rejects. */
  async giveBack(jobs: Job[]): Promise<void> {
    const left = new Set(firstOfEachRun(jobs));
    await this.#giveBackAll(left).catch(() => left.forEach((it) => this.#owed.add(it)));
  }

  /** Rejects if the outage goes on. */
  giveBackOwed(): Promise<void> {
    return this.#giveBackAll(this.#owed, LOCK_TIMEOUT_MS);
  }

  afterOutcome(job: Job): void {
    if (this.#interrupted.size > 0) this.#interrupted.delete(keyOf(job.message));
  }

  /** The inbox could not be told of this message. After two outages in a row, it may be their cause. */
  afterError(job: Job, error: unknown): void {
    const key = keyOf(job.message);
    const isOwed = isOutage(error) && !this.#interrupted.has(key);
    logFailure(this.#settings, job.message, error, isOwed ? "it will be given back" : "it comes back after its lease");
    if (!isOwed) return;
    this.#owed.add(job);
    if (this.#interrupted.size === MAX_INTERRUPTED) this.#interrupted.clear();
    this.#interrupted.add(key);
  }

  async #giveBackAll(jobs: Set<Job>, lockTimeoutMs?: number): Promise<void> {
    for (const job of jobs) {
      try {
        await this.#inbox.giveBack(job.args, lockTimeoutMs);
      } catch (error) {
        if (isOutage(error)) throw error;
        if (sqlstateOf(error) !== "55P03") logFailure(this.#settings, job.message, error, "it comes back after its lease");
      }
      jobs.delete(job);
    }
  }
}
