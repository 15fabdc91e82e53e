// Notes in the inbox how far each partition was read, so that a later start can recognize a forgotten record. No record
// waits for a note. A lost one only leaves the last few seconds unprotected.

import { kindOf } from "../inbox/errors.js";
import type { Inbox } from "../inbox/inbox.js";
import { debug, type LogSettings } from "../inbox/log.js";
import { waitAtMost } from "../inbox/time.js";
import { pause } from "../processing/signals.js";
import { keyOf } from "./library.js";
import type { Offset } from "./offsets.js";
import { placeOf } from "./records.js";

const INTERVAL_MS = 5000;
const LAST_NOTE_MS = 2000;

export class Notes {
  readonly #inbox: Inbox;
  readonly #settings: LogSettings;
  readonly #reached: () => Offset[];
  readonly #noted = new Map<string, bigint>();
  readonly #ended = new AbortController();
  readonly #running: Promise<void>;

  /** Begins to note the offsets that `reached` returns. The inbox must have all records before them. */
  constructor(inbox: Inbox, settings: LogSettings, reached: () => Offset[]) {
    this.#inbox = inbox;
    this.#settings = settings;
    this.#reached = reached;
    this.#running = this.#run();
  }

  /** Notes the offsets once more. Never rejects. */
  async end(): Promise<void> {
    this.#ended.abort();
    await waitAtMost(LAST_NOTE_MS, this.#running);
  }

  async #run(): Promise<void> {
    for (let isLast = false; !isLast; await this.#note()) {
      await pause(INTERVAL_MS, this.#ended.signal);
      isLast = this.#ended.signal.aborted;
    }
  }

  async #note(): Promise<void> {
    const changed = this.#reached().filter((it) => it.offset !== this.#noted.get(keyOf(it.topic, it.partition)));
    if (changed.length === 0) return;
    try {
      await this.#inbox.noteOffsets(changed.map(placeOf));
      for (const it of changed) this.#noted.set(keyOf(it.topic, it.partition), it.offset);
    } catch (error) {
      debug(this.#settings, () => `cannot note the offsets: ${kindOf(error)}`);
    }
  }
}
