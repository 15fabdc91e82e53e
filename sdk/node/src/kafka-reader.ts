// Reads the topics as a member of the group, and commits the offsets of what the inbox has.
//
// The client's stream ends at most errors. The reader then opens another one, at the committed offsets, but keeps the
// client: a member that could not leave would hold its partitions until its session has timed out.

import type * as Kafka from "@platformatic/kafka" with { "resolution-mode": "import" };
import { chainOf } from "./errors.js";
import type { Polls } from "./kafka-polls.js";
import { warn } from "./log.js";
import type { Settings } from "./policy.js";
import { onAbort, pause, unlessAborted } from "./signals.js";
import { Bell, waitAtMost } from "./time.js";

type Stream = Kafka.MessagesStream<Buffer, Buffer, Buffer, Buffer>;

interface Subscription {
  readonly topics: readonly string[];
  readonly fallbackMode: Kafka.MessagesStreamFallbackModeValue;
  readonly pollSize: number;
}

const REOPEN_MS = 1000;
/** A join or a commit can wait for a whole rebalance. Without the commit, the records only come again as duplicates. */
const WIND_DOWN_MS = 5000;

export class Reader {
  readonly #kafka: Kafka.Consumer;
  readonly #subscription: Subscription;
  readonly #polls: Polls;
  readonly #settings: Settings;
  readonly #onFatal: (error: unknown) => void;
  /** For each partition, the offset behind the last record that the inbox has, until it is committed. */
  readonly #delivered = new Map<string, Kafka.CommitOptionsPartition>();
  /** Where each partition has first started. If it has no committed offset, a second "latest" would skip records. */
  readonly #starts = new Map<string, bigint>();
  readonly #readable = new Bell();
  #stream: Stream | undefined;
  /** Ends the current stream. */
  #interruption = new AbortController();
  #partitionCount = 0;
  #upkeep: Promise<void> | undefined;

  constructor(kafka: Kafka.Consumer, subscription: Subscription, polls: Polls, settings: Settings, onFatal: (error: unknown) => void) {
    this.#kafka = kafka;
    this.#subscription = subscription;
    this.#polls = polls;
    this.#settings = settings;
    this.#onFatal = onFatal;
    kafka.on("error", this.#onError);
    // With the group protocol "consumer", the client does not rejoin by itself after it has been expelled.
    kafka.on("consumer:heartbeat:error", ({ error }) => this.#onError(error));
    kafka.on("consumer:heartbeat:stalled", ({ lastError }) => this.#onError(lastError ?? new Error("the heartbeats have stalled")));
    kafka.on("consumer:heartbeat:end", () => {
      if (!this.#stream || this.#interruption.signal.aborted) return;
      this.#upkeep ??= this.#commit().then(() => this.#rejoinIfGrown()).catch(this.#onError).finally(() => (this.#upkeep = undefined));
    });
    // The client throws outside of any call if an assignment has a partition that its cached metadata lacks. One comes
    // with a join, or with the answer to a heartbeat.
    for (const event of ["consumer:group:join", "consumer:heartbeat:start"] as const) kafka.on(event, () => kafka.clearMetadata());
  }

  async run(stop: AbortSignal): Promise<void> {
    const unlisten = onAbort(stop, () => this.#interrupt());
    while (!stop.aborted) {
      this.#interruption = new AbortController();
      const opened = this.#openStream().catch(this.#onError);
      await unlessAborted(stop, opened);
      await this.#read(this.#interruption.signal);
      await waitAtMost(WIND_DOWN_MS, Promise.all([opened, this.#upkeep]).then(() => this.#commit()));
      await this.#closeStream();
      await pause(REOPEN_MS, stop);
    }
    unlisten();
    await this.#leave();
  }

  async #read(interrupted: AbortSignal): Promise<void> {
    while (!interrupted.aborted) {
      const records: Kafka.Message[] = [];
      for (let record; records.length < this.#subscription.pollSize && (record = this.#stream?.read()); ) records.push(record);
      if (records.length === 0) await this.#readable.wait(Infinity);
      else if (await this.#polls.deliver(records, interrupted)) {
        for (const { topic, partition, offset, leaderEpoch } of records) {
          this.#delivered.set(`${topic}:${partition}`, { topic, partition, offset: offset + 1n, leaderEpoch });
        }
      }
    }
  }

  async #openStream(): Promise<void> {
    const { topics, fallbackMode } = this.#subscription;
    this.#partitionCount = await this.#countPartitions();
    if (this.#interruption.signal.aborted) return;
    this.#kafka.topics.clear(); // the client joins only for a new topic
    // After an await, the stream could have failed without a listener, which would end the process.
    return new Promise((resolve, reject) => {
      this.#kafka.consume({ topics: [...topics], mode: "committed", fallbackMode }, (error, stream) =>
        stream ? resolve(this.#adopt(stream)) : reject(error));
      // A second reference keeps the topics subscribed after the stream has closed. Without it, the client could rejoin
      // with no topics, and would end the process if the next stream opened during that join.
      this.#kafka.topics.trackAll(...topics);
    });
  }

  #adopt(stream: Stream): void {
    this.#stream = stream.on("error", this.#onError).on("readable", () => this.#readable.ring());
    for (const [key, offset] of this.#starts) stream.offsetsToFetch.set(key, offset); // committed offsets replace these
    stream.on("offsets", () => {
      for (const [key, offset] of stream.offsetsToFetch) if (!this.#starts.has(key)) this.#starts.set(key, offset);
    });
  }

  /** A stream gives up its topics when it has closed, which must not happen after the next one has opened. */
  async #closeStream(): Promise<void> {
    const stream = this.#stream;
    this.#stream = undefined;
    if (stream && !stream.closed) await new Promise<void>((resolve) => stream.destroy().on("close", resolve));
  }

  /** Never rejects. Leaves out what would set a partition back, or its new owner. */
  async #commit(): Promise<void> {
    for (const [key, { topic, partition }] of this.#delivered) {
      const isOurs = this.#kafka.assignments?.some((it) => it.topic === topic && it.partitions.includes(partition));
      if (!isOurs) this.#delivered.delete(key);
    }
    // After a rebalance, the stream knows no committed offsets until it has fetched them again.
    const due = [...this.#delivered].filter(([key, it]) => it.offset >= (this.#stream?.offsetsCommitted.get(key) ?? Infinity));
    if (due.length === 0) return;
    try {
      await this.#kafka.commit({ offsets: due.map(([, it]) => it) });
      for (const [key, it] of due) if (this.#delivered.get(key) === it) this.#delivered.delete(key);
    } catch (error) {
      warn(this.#settings, `cannot commit Kafka's offsets: ${textOf(error)}`);
    }
  }

  /** With the classic group protocol, only a rejoin of the group's leader assigns added partitions. */
  async #rejoinIfGrown(): Promise<void> {
    const count = await this.#countPartitions();
    if (count <= this.#partitionCount || this.#interruption.signal.aborted) return;
    this.#partitionCount = count;
    await this.#kafka.joinGroup({});
  }

  async #countPartitions(): Promise<number> {
    const { topics } = await this.#kafka.metadata({ topics: [...this.#subscription.topics] });
    return [...topics.values()].reduce((sum, it) => sum + it.partitionsCount, 0);
  }

  async #leave(): Promise<void> {
    // Without cached metadata, the client would close without leaving.
    if (this.#kafka.memberId) await waitAtMost(WIND_DOWN_MS, this.#kafka.metadata({ topics: [] }).catch(() => {}));
    try {
      await this.#kafka.close(true);
    } catch (error) {
      warn(this.#settings, `cannot leave the Kafka group: ${textOf(error)}`);
      this.#kafka.memberId = null; // the client keeps its connections open for as long as it is a member
      await this.#kafka.close(true);
    }
  }

  readonly #onError = (error: unknown): void => {
    if (this.#interruption.signal.aborted) return;
    if (isFatal(error)) this.#onFatal(error);
    else warn(this.#settings, `cannot read from Kafka: ${textOf(error)}`);
    this.#interrupt();
  };

  #interrupt(): void {
    this.#interruption.abort();
    this.#readable.ring();
  }
}

const FATAL_ANSWERS =
  /^(UNSUPPORTED_|INCONSISTENT_GROUP_PROTOCOL|INVALID_(GROUP_ID|SESSION_TIMEOUT|TOPIC)|(FENCED|UNRELEASED)_INSTANCE_ID|OFFSET_OUT_OF_RANGE)/;

/** Whether only other settings can help. A broker, a topic, a login or an ACL may be back soon. */
function isFatal(error: unknown): boolean {
  return chainOf(error).some((link) => {
    const { code, apiId, message } = Object(link);
    if (code === "PLT_KFK_USER") return !/^(Unknown topic|Cannot find broker)/.test(message);
    return String(code).startsWith("PLT_KFK_UNSUPPORTED") || FATAL_ANSWERS.test(apiId);
  });
}

/** The client's outer errors say only that something has failed. */
const textOf = (error: unknown): string => [...new Set(chainOf(error).map((it) => Object(it).message))].join(" ");
