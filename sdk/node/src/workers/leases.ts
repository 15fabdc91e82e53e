import { sqlstateOf } from "../inbox/errors.js";
import type { Inbox } from "../inbox/inbox.js";
import { logFailure } from "../inbox/log.js";
import { isLoss, isOutage } from "../inbox/transaction.js";
import type { Job } from "../processing/job.js";
import type { Settings } from "../processing/policy.js";
import { runsOf } from "./runs.js";

/**
 * Gives back the polled messages that the workers do not finish, so that they are due again at once. If their lease
 * expired instead, the inbox would suspect them of having crashed the process. A *run* is the messages of one context
 * that one poll has leased.
 */
export class Leases {
  readonly #inbox: Inbox;
  readonly #settings: Settings;
  /** The runs that could not be given back during an outage (W30). No poll starts until it is empty. */
  readonly #owed = new Set<Job[]>();

  constructor(inbox: Inbox, settings: Settings) {
    this.#inbox = inbox;
    this.#settings = settings;
  }

  /** Never rejects. */
  async giveBack(jobs: Job[]): Promise<void> {
    const left = new Set(runsOf(jobs));
    await this.#giveBackAll(left).catch(() => left.forEach((it) => this.#owed.add(it)));
  }

  /** Rejects if the outage goes on. */
  giveBackOwed(): Promise<void> {
    return this.#giveBackAll(this.#owed);
  }

  /**
   * Is called if the outcome of `failed`, the first message of this run, could not be recorded. After an outage, the
   * run is given back before the next poll. If the message may be crashing the server, its lease must expire instead,
   * so that the inbox counts the crash (W30).
   */
  afterError(failed: Job, run: Job[], error: unknown, mayCrashServer: boolean): void {
    const isOwed = (isOutage(error) || isLoss(error)) && !mayCrashServer;
    logFailure(this.#settings, failed.message, error, isOwed ? "it will be given back" : "it comes back after its lease");
    if (isOwed) this.#owed.add(run);
  }

  async #giveBackAll(runs: Set<Job[]>): Promise<void> {
    for (const run of runs) {
      for (const { args, message } of run) {
        try {
          // Giving back one message ends the lease of its whole run. But the inbox ignores a message whose COMMIT has
          // succeeded unnoticed, so we then try the next one.
          if ((await this.#inbox.giveBack(args)) === "ignored") continue;
        } catch (error) {
          if (isOutage(error) || isLoss(error)) throw error;
          if (sqlstateOf(error) !== "55P03") logFailure(this.#settings, message, error, "it comes back after its lease");
        }
        break;
      }
      runs.delete(run);
    }
  }
}
