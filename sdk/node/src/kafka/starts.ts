// Ends a loop of crashes that a record causes.
//
// The inbox counts crashes only for stored messages, and Kafka redelivers a record for ever. So the loop counts how often
// a process has begun to read a partition at the same record. From the third start on, it stores that partition's records
// instead of running them, and the workers find the one that is to blame (W20).
//
// Behind the first record, thousands can follow that have already run. The loop therefore goes on storing up to the end of
// the first poll that has a new message. If the culprit comes later still, each further start gets a poll closer to it.

import type { Message as KafkaRecord } from "@platformatic/kafka" with { "resolution-mode": "import" };
import { warn } from "../inbox/log.js";
import { shortened, storedKey } from "../inbox/text.js";
import { waitAtMost } from "../inbox/time.js";
import type { Settings } from "../processing/policy.js";
import { unlessAborted } from "../processing/signals.js";
import { keyOf } from "./library.js";
import { placeOf, timestampOf } from "./records.js";

const SUFFIX = ": starts";
/** The limit of a consumer's name. An id can have twice as many bytes, which leaves room for the record. */
const MAX_NAME_BYTES = 512;
/** In an outage, the records wait only this long for their count. */
const COUNT_MS = 5000;

/** Returns for each id whether it had been counted twice before. */
type CountTwice = (consumer: string, ids: string[]) => Promise<boolean[]>;

const partitionOf = ({ topic, partition }: KafkaRecord): string => keyOf(topic, partition);

export class Starts {
  readonly #settings: Settings;
  readonly #group: string;
  readonly #countTwice: CountTwice;
  /** The partitions that this loop has read. */
  readonly #counted = new Set<string>();
  readonly #storing = new Set<string>();
  /** Those of #storing that have had a new message in this poll. */
  readonly #ending = new Set<string>();
  /** Whether the loop has stored a new message instead of running it. */
  hasStored = false;

  constructor(settings: Settings, group: string, countTwice: CountTwice) {
    this.#settings = settings;
    this.#group = shortened(storedKey(group), MAX_NAME_BYTES);
    this.#countTwice = countTwice;
  }

  /** Counts a start for each partition that this loop has not read before. Never rejects. */
  async count(records: KafkaRecord[], giveUp: AbortSignal): Promise<void> {
    const firsts: KafkaRecord[] = [];
    for (const record of records) {
      if (!this.#counted.has(partitionOf(record))) firsts.push(record);
      this.#counted.add(partitionOf(record));
    }
    if (firsts.length === 0 || this.#settings.testPool || giveUp.aborted) return;
    const name = shortened(storedKey(this.#settings.name), MAX_NAME_BYTES - SUFFIX.length) + SUFFIX;
    // The timestamp tells a record from the one at its offset in an earlier topic with this name.
    const ids = firsts.map((it) => `${this.#group} ${placeOf(it)} ${timestampOf(it) ?? ""}`);
    // After an error, the records themselves will meet it again, and report it.
    const counting = this.#countTwice(name, ids).catch((): boolean[] => []);
    const areThird = (await unlessAborted(giveUp, waitAtMost(COUNT_MS, counting))) ? await counting : [];
    for (const record of firsts.filter((_, index) => areThird[index])) {
      this.#storing.add(partitionOf(record));
      warn(this.#settings, `this is the third start at the record ${placeOf(record)}, so the next records are stored in case one crashes the process`);
    }
  }

  /** Returns the record's partition if its records must be stored. */
  suspectPartition(record: KafkaRecord): string | undefined {
    return this.#storing.size > 0 && this.#storing.has(partitionOf(record)) ? partitionOf(record) : undefined;
  }

  noteNewMessage(partition: string): void {
    this.#ending.add(partition);
    this.hasStored = true;
  }

  endPoll(): void {
    for (const partition of this.#ending) this.#storing.delete(partition);
    this.#ending.clear();
  }
}
