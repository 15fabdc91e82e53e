// Stops the Kafka loop from reading while it holds too many records, and notices if it then stands still (K1).

import { warn } from "../inbox/log.js";
import { Bell, now } from "../inbox/time.js";
import type { Settings } from "../processing/policy.js";
import { onAbort } from "../processing/signals.js";
import type { Dispatcher } from "../scheduler/dispatcher.js";
import type { Offsets, Ticket } from "./offsets.js";

export class Bounds {
  readonly #dispatcher: Dispatcher<Ticket>;
  readonly #offsets: Offsets;
  readonly #settings: Settings;
  readonly #changed = new Bell();
  /** Since when the loop has been at a bound without finishing a message, and whether it has warned of that. */
  #stall: { since: number; isReported: boolean } | undefined;

  constructor(dispatcher: Dispatcher<Ticket>, offsets: Offsets, settings: Settings) {
    this.#dispatcher = dispatcher;
    this.#offsets = offsets;
    this.#settings = settings;
  }

  /** Resolves when the loop may read on, or when the signal is aborted. */
  async waitForRoom(signal: AbortSignal): Promise<void> {
    const unlisten = onAbort(signal, () => this.#changed.ring());
    for (let bound; (bound = this.#reached) && !signal.aborted; ) await this.#changed.wait(this.#checkStall(bound));
    unlisten();
  }

  /** Is called when messages have finished. */
  noteProgress(): void {
    this.#stall = undefined;
    this.#changed.ring();
  }

  /** Names the bound that the loop has reached, if any. Its last poll can exceed a bound. */
  get #reached(): string | undefined {
    const { count, bytes } = this.#dispatcher.unfinished;
    if (count >= 5000) return "5,000 unfinished records";
    if (bytes >= 64 * 2 ** 20) return "64 MiB of unfinished records";
    // These wait behind an unfinished record. After a crash, Kafka delivers them all again.
    return this.#offsets.unacknowledged >= 100_000 ? "100,000 records that are finished but not acknowledged" : undefined;
  }

  /** Warns once if a stall has lasted for a lease. Returns after how long the caller must check again. */
  #checkStall(bound: string): number {
    const stall = (this.#stall ??= { since: now(), isReported: false });
    if (stall.isReported) return Infinity;
    const left = stall.since + this.#settings.leaseMs - now();
    if (left > 0) return left;
    stall.isReported = true;
    const oldest = this.#dispatcher.oldest?.headers?.kafka_record;
    warn(this.#settings, `reading has stopped at the bound of ${bound}, and no message has finished for a lease: the oldest record is ${oldest}`);
    return Infinity;
  }
}
