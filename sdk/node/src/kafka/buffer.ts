// Holds the records that the Kafka client has fetched, until the loop takes them.
//
// The client's stream has a buffer too, but that limits only the number of records, by default to 1,024, which can be
// a gigabyte. And whenever one broker answers without records, the stream fetches from all brokers again, even if that
// buffer is full. Only pause() stops all fetches, so we let the stream flow into this buffer, and pause it.

import type { Message as KafkaRecord } from "@platformatic/kafka" with { "resolution-mode": "import" };
import type { Stream } from "./library.js";
import type { Offsets, Ticket } from "./offsets.js";

/** Beyond this, the client holds only the rest of one fetch from each broker. */
const MAX_BYTES = 8 * 2 ** 20;

export interface Fetched {
  readonly record: KafkaRecord;
  readonly ticket: Ticket;
}

export class RecordBuffer {
  readonly #stream: Stream;
  readonly #pollSize: number;
  readonly #records: Fetched[] = [];
  #bytes = 0;
  /** The client pauses the stream too, during a rebalance, and we must not end that pause. */
  #hasPaused = false;

  constructor(stream: Stream, pollSize: number, offsets: Offsets, onRecord: () => void) {
    this.#stream = stream;
    this.#pollSize = pollSize;
    stream.on("data", (record) => {
      this.#records.push({ record, ticket: offsets.read(record) });
      this.#bytes += bytesOf(record);
      if (this.#isFull) this.#pause();
      onRecord();
    });
  }

  /** Returns the next records without waiting, so there may be none. */
  takePoll(): Fetched[] {
    const poll = this.#records.splice(0, this.#pollSize);
    for (const { record } of poll) this.#bytes -= bytesOf(record);
    if (this.#hasPaused && !this.#isFull) {
      this.#hasPaused = false;
      this.#stream.resume();
    }
    return poll;
  }

  /** Moves all records out of the stream's own buffer, even if ours is full. Each read() emits "data". */
  emptyStream(): void {
    while (this.#stream.readableLength > 0 && this.#stream.read() !== null);
  }

  /** Returns the records that are left when the stream has closed. */
  takeRest(): Fetched[] {
    return this.#records.splice(0);
  }

  get #isFull(): boolean {
    return this.#bytes >= MAX_BYTES || this.#records.length >= Math.max(this.#stream.readableHighWaterMark, this.#pollSize);
  }

  #pause(): void {
    this.#hasPaused = true;
    this.#stream.pause();
  }
}

function bytesOf({ key, value, headerEntries }: KafkaRecord): number {
  return headerEntries.reduce((sum, [, it]) => sum + (it?.length ?? 0), (key?.length ?? 0) + (value?.length ?? 0));
}
