// Tells the inbox where the loop starts to read a partition, and applies the two things that the inbox answers (K3):
//
// - **How many loops have started at this record.** The inbox counts crashes only for stored messages, and Kafka redelivers
//   a record for ever. From the third start on, the partition's messages are suspects, until one of them turns out to be
//   new. Thousands before it can have run already. If the culprit comes later still, each further start gets closer to it.
// - **Which records the consumer has read so long ago that it may have forgotten their ids.** Only those need a check.

import { randomUUID } from "node:crypto";
import type { Message as KafkaRecord } from "@platformatic/kafka" with { "resolution-mode": "import" };
import type { Inbox, Limits, Position } from "../inbox/inbox.js";
import { warn } from "../inbox/log.js";
import { checkedMessage, type Delivery } from "../inbox/message.js";
import type { Mark } from "../processing/job.js";
import type { Settings } from "../processing/policy.js";
import type { Fetched } from "./buffer.js";
import { keyOf } from "./library.js";
import type { Place, Stint, Ticket } from "./offsets.js";
import { placeOf, timestampOf } from "./records.js";

const SUSPECT_FROM_START = 3;

interface Start extends Limits {
  /** What the partition's messages get while they are suspects. */
  mark?: Mark | undefined;
}

const positionOf = (record: KafkaRecord): Position => ({ record: placeOf(record), timestamp: timestampOf(record) ?? "0" });

export class Starts {
  readonly #inbox: Inbox;
  readonly #settings: Settings;
  readonly #group: string;
  /** Lets the inbox count this loop only once at a record. */
  readonly #reader = randomUUID();
  readonly #starts = new WeakMap<Stint, Start>();
  /** The last start of each partition. */
  readonly #latest = new Map<string, Start>();
  /** Whether the loop has stored a new suspect. */
  hasStored = false;

  constructor(inbox: Inbox, settings: Settings, group: string) {
    this.#inbox = inbox;
    this.#settings = settings;
    this.#group = group;
  }

  hasStarted({ topic, partition }: Place): boolean {
    return this.#latest.has(keyOf(topic, partition));
  }

  /**
   * Must resolve before these records run, and can be repeated. Returns the text of the error with which the loop must end,
   * if one of them is forgotten. It sends no statement for ordinary records.
   */
  async check(records: Fetched[], messages: Delivery[]): Promise<string | undefined> {
    if (this.#settings.testPool) return undefined;
    await this.#start(records);
    const old = records.flatMap((it, index) => (this.#isOld(it) ? { ...positionOf(it.record), message: checkedMessage(messages[index]!, false) } : []));
    return old.length > 0 ? this.#inbox.checkReplay(old) : undefined;
  }

  markOf({ stint }: Ticket): Mark | undefined {
    return this.#starts.get(stint)?.mark;
  }

  async #start(records: Fetched[]): Promise<void> {
    const firsts = new Map<Stint, KafkaRecord>();
    for (const { record, ticket } of records) if (!this.#starts.has(ticket.stint)) firsts.getOrInsert(ticket.stint, record);
    if (firsts.size === 0) return;
    const answers = await this.#inbox.startReading(this.#group, this.#reader, [...firsts.values()].map(positionOf));
    for (const [index, [stint, record]] of [...firsts].entries()) {
      const { starts, limits } = answers[index]!;
      const [start, partition]: [Start, string] = [limits, keyOf(record.topic, record.partition)];
      if (starts >= SUSPECT_FROM_START) start.mark = this.#newMark(start);
      if (start.mark && !this.#latest.get(partition)?.mark) {
        warn(this.#settings, `this is the third start at the record ${placeOf(record)}, so the next records are stored in case one crashes the process`);
      }
      this.#starts.set(stint, start);
      this.#latest.set(partition, start);
    }
  }

  #newMark(start: Start): Mark {
    return {
      noteStored: () => {
        start.mark = undefined;
        this.hasStored = true;
      },
    };
  }

  #isOld({ record, ticket }: Fetched): boolean {
    const { checkBelow, checkBefore } = this.#starts.get(ticket.stint)!;
    return record.offset < checkBelow && BigInt(timestampOf(record) ?? 0) < checkBefore;
  }
}
