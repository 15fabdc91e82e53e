// Stops the Kafka loop from reading while it holds too many records, and notices if it then stands still (K1).

export interface Held {
  readonly unfinished: number;
  /** The size of the unfinished records. */
  readonly bytes: number;
  /** Finished records that wait behind an unfinished one. After a crash, Kafka delivers them all again. */
  readonly unacknowledged: number;
}

/** Names the bound that the loop has reached, if any. Its last poll can exceed a bound. */
export function boundOf({ unfinished, bytes, unacknowledged }: Held): string | undefined {
  if (unfinished >= 5000) return "5,000 unfinished records";
  if (bytes >= 64 * 2 ** 20) return "64 MiB of unfinished records";
  return unacknowledged >= 100_000 ? "100,000 records that are finished but not acknowledged" : undefined;
}

/** Reports once that the loop has been at a bound for a lease, without finishing a message. */
export class Stall {
  readonly #leaseMs: number;
  readonly #report: (bound: string) => void;
  #since: number | undefined;
  #isReported = false;

  constructor(leaseMs: number, report: (bound: string) => void) {
    this.#leaseMs = leaseMs;
    this.#report = report;
  }

  noteProgress(): void {
    this.#since = undefined;
  }

  /** Returns after how long the caller must check again. */
  check(bound: string | undefined, time: number): number {
    if (bound === undefined) this.#since = undefined;
    else if (this.#since === undefined) [this.#since, this.#isReported] = [time, false];
    if (bound === undefined || this.#isReported) return Infinity;
    const left = (this.#since ?? time) + this.#leaseMs - time;
    if (left > 0) return left;
    this.#isReported = true;
    this.#report(bound);
    return Infinity;
  }
}
