import { sqlstateOf } from "./errors.js";
import type { Inbox } from "./inbox.js";
import { logFailure } from "./log.js";
import type { Job } from "./message.js";
import type { Settings } from "./policy.js";
import { runsOf } from "./runs.js";
import { isLoss, isOutage } from "./transaction.js";

/** Gives back the polled messages that the workers do not finish. An expired lease would make them suspects. */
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

  /** The inbox could not be told of the first message of this run. */
  afterError(failed: Job, run: Job[], error: unknown, mayCrashServer: boolean): void {
    const isOwed = (isOutage(error) || isLoss(error)) && !mayCrashServer;
    logFailure(this.#settings, failed.message, error, isOwed ? "it will be given back" : "it comes back after its lease");
    if (isOwed) this.#owed.add(run);
  }

  async #giveBackAll(runs: Set<Job[]>): Promise<void> {
    for (const run of runs) {
      for (const { args, message } of run) {
        try {
          // An ignored message may have committed unnoticed, and the rest of its run is then still leased.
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
