// Reads the topics as a member of the group, and commits the offsets of what the inbox has. "The client" is the
// Consumer of @platformatic/kafka.
//
// The client's stream of records ends at most errors. The reader then opens another one, at the committed offsets. It
// keeps the client itself: if an old one could not leave the group, it would hold its partitions until its session has
// timed out.

import type * as Kafka from "@platformatic/kafka" with { "resolution-mode": "import" };
import type { Receipt } from "./dispatcher.js";
import { assignerFor } from "./kafka-assigner.js";
import { RecordBuffer } from "./kafka-buffer.js";
import { connectionAdviceFor, isFatal, textOf } from "./kafka-errors.js";
import { Internals, keyOf, onFailedLookup, onLostOffset, type Library, type Stream } from "./kafka-library.js";
import { pollSize, type CheckedOptions } from "./kafka-options.js";
import type { Polls } from "./kafka-polls.js";
import { Topics } from "./kafka-topics.js";
import { warn } from "./log.js";
import type { Settings } from "./policy.js";
import { onAbort, pause, unlessAborted } from "./signals.js";
import { Bell, now, waitAtMost } from "./time.js";

const REOPEN_MS = 1000;
/**
 * How long we wait for the last commit before a stream closes, because a join or a commit can last for a whole
 * rebalance. Without that commit, the records only come again as duplicates.
 */
const WIND_DOWN_MS = 5000;
/** The client's defaults for its options `retries` and `retryDelay`. */
const [DEFAULT_RETRIES, DEFAULT_RETRY_DELAY_MS] = [3, 1000];
/** The log gets a line this often while the client goes on retrying. */
const RETRY_LOG_MS = 5000;

/** The next offset of each partition, by its `keyOf`. */
type Offsets = Map<string, Kafka.CommitOptionsPartition>;

export class Reader {
  readonly #library: Library;
  readonly #kafka: Kafka.Consumer;
  readonly #internals: Internals;
  readonly #topics: Topics;
  readonly #fallbackMode: Kafka.MessagesStreamFallbackModeValue;
  readonly #polls: Polls;
  readonly #settings: Settings;
  readonly #onFatal: (error: unknown) => void;
  /** For each partition, the offset behind the last record that the inbox has, until it is committed. */
  #delivered: Offsets = new Map();
  /**
   * With the fallbackMode "latest", the offset at which each partition was first read. If none is committed yet, the
   * next stream must start there too, because a second "latest" would skip records.
   */
  readonly #starts = new Map<string, bigint>();
  readonly #readable = new Bell();
  #stream: Stream | undefined;
  #buffer: RecordBuffer | undefined;
  /** Is aborted when the current stream must end: after an error, or at the stop. */
  #interruption = new AbortController();
  #upkeep: Promise<void> | undefined;
  /** The broker to which a connection was last opened or closed. */
  #lastAddress = "";
  #retryLoggedAt = -Infinity;

  constructor(
    library: Library,
    { fallbackMode, ...options }: CheckedOptions,
    topics: readonly string[],
    polls: Polls,
    settings: Settings,
    onFatal: (error: unknown) => void,
  ) {
    this.#topics = new Topics(topics);
    const retryDelay = this.#loggingRetries(options.retryDelay);
    const kafka = new library.Consumer({ ...options, retryDelay, ...assignerFor(library, options, this.#topics) });
    this.#library = library;
    this.#kafka = kafka;
    this.#internals = new Internals(library, kafka);
    this.#fallbackMode = fallbackMode;
    this.#polls = polls;
    this.#settings = settings;
    this.#onFatal = onFatal;
    kafka.on("error", this.#onError);
    for (const event of ["client:broker:connect", "client:broker:disconnect"] as const) {
      kafka.on(event, ({ broker }: Kafka.ConnectionPoolEventPayload) => (this.#lastAddress = `${broker.host}:${broker.port}`));
    }
    // With the group protocol "consumer", the client does not rejoin by itself after it has been expelled.
    kafka.on("consumer:heartbeat:error", ({ error }) => this.#onError(error));
    kafka.on("consumer:heartbeat:stalled", ({ lastError }) => this.#onError(lastError ?? new Error("the heartbeats have stalled")));
    kafka.on("consumer:heartbeat:end", () => {
      if (!this.#stream || this.#interruption.signal.aborted) return;
      this.#upkeep ??= this.#commit().then(() => this.#rejoinIfGrown()).catch(this.#onError).finally(() => (this.#upkeep = undefined));
    });
    // If an assignment has a partition that the client's cached metadata lacks, the client throws outside of any call,
    // which ends the process. An assignment comes with a join or with the answer to a heartbeat, so we clear the cache
    // at both.
    for (const event of ["consumer:group:join", "consumer:heartbeat:start"] as const) kafka.on(event, () => this.#internals.forgetMetadata());
    kafka.on("client:metadata", (metadata) => {
      for (const [topic, partitionCount] of this.#topics.noteIds(metadata)) this.#startAnew(topic, partitionCount);
    });
  }

  async run(stop: AbortSignal): Promise<void> {
    const listeners = [
      onAbort(stop, () => this.#interrupt()),
      onFailedLookup(this.#library, this.#kafka, this.#onError),
      onLostOffset(this.#library, this.#kafka, (topicId, partition) => {
        const place = `${this.#topics.nameOf(topicId)}-${partition}`;
        warn(this.#settings, `Kafka no longer has the offset of ${place}, so unread records may be lost`);
      }),
    ];
    const handlersEnded = this.#polls.run();
    while (!stop.aborted) {
      this.#interruption = new AbortController();
      const opened = this.#openStream().catch(this.#onError);
      await unlessAborted(stop, opened);
      await this.#read(this.#interruption.signal);
      // If only the stream has failed, the dispatcher goes on. The next stream repeats its records, as duplicates.
      if (stop.aborted) await handlersEnded;
      await waitAtMost(WIND_DOWN_MS, Promise.all([opened, this.#upkeep]).then(() => this.#commit()));
      await this.#closeStream();
      await pause(REOPEN_MS, stop);
    }
    await handlersEnded;
    for (const withdraw of listeners) withdraw();
    await this.#leave();
  }

  async #read(interrupted: AbortSignal): Promise<void> {
    while (!interrupted.aborted) {
      const delivered = this.#delivered; // #startAnew() may replace it before the poll has finished
      const records = this.#buffer?.takePoll() ?? [];
      if (records.length === 0) await this.#readable.wait(Infinity);
      else await this.#polls.deliver(records, (it) => receiptFor(it, delivered), interrupted);
    }
  }

  async #openStream(): Promise<void> {
    const [topics, fallbackMode] = [this.#topics.names, this.#fallbackMode];
    this.#topics.noteDealt(await this.#kafka.metadata({ topics: [...topics] }));
    if (this.#interruption.signal.aborted) return;
    this.#internals.forgetTopics();
    // We use the callback, and not the promise. Before an await has returned, the stream could fail without a listener,
    // which would end the process.
    return new Promise((resolve, reject) => {
      this.#kafka.consume({ topics: [...topics], mode: "committed", fallbackMode }, (error, stream) =>
        stream ? resolve(this.#adopt(stream)) : reject(error));
      // The topics stay subscribed between two streams. Otherwise the client could rejoin with no topics, and would end
      // the process if the next stream opened during that join.
      this.#internals.keepTopics(topics);
    });
  }

  #adopt(stream: Stream): void {
    this.#stream = stream.on("error", this.#onError);
    this.#buffer = new RecordBuffer(stream, pollSize(this.#settings), () => this.#readable.ring());
    if (this.#fallbackMode === "latest") this.#internals.shareStarts(stream, this.#starts);
  }

  /**
   * Starts a topic from its beginning, because it was deleted and created again. The client would read the new topic
   * from its position in the old one, and we would commit offsets of the old one. Both would skip records. We drop the
   * uncommitted offsets of all topics, so the other topics get some duplicates.
   */
  #startAnew(topic: string, partitionCount: number): void {
    warn(this.#settings, `the topic ${topic} was created again`);
    this.#delivered = new Map();
    // the old topic may have had more
    for (let partition = partitionCount; this.#starts.delete(keyOf(topic, partition)); ) partition++;
    for (let partition = 0; partition < partitionCount; partition++) this.#starts.set(keyOf(topic, partition), 0n);
    this.#interrupt();
    // If the topic has fewer partitions now, the stream's next fetch would throw outside of any call.
    this.#stream?.destroy();
  }

  /**
   * Waits until the stream has closed. It unsubscribes its topics then, which must not happen after the next one has
   * opened.
   */
  async #closeStream(): Promise<void> {
    const stream = this.#stream;
    this.#stream = this.#buffer = undefined;
    if (stream && !stream.closed) await new Promise<void>((resolve) => stream.destroy().on("close", resolve));
  }

  /** Never rejects. */
  async #commit(): Promise<void> {
    if (this.#dueOffsets().length === 0) return;
    try {
      // A commit names its topics, so it would also succeed for a topic that was created again. Fresh metadata shows
      // that first, and #startAnew() then drops the offsets.
      await this.#kafka.metadata({ topics: [...this.#topics.names], forceUpdate: true });
      const due = this.#dueOffsets();
      if (due.length === 0) return;
      await this.#kafka.commit({ offsets: due.map(([, it]) => it) });
      for (const [key, it] of due) if (this.#delivered.get(key) === it) this.#delivered.delete(key);
    } catch (error) {
      warn(this.#settings, `cannot commit Kafka's offsets: ${textOf(error)}`);
    }
  }

  /**
   * Returns the offsets to commit. It leaves out a partition that this member no longer owns, and an offset below the
   * committed one, because either commit could move the partition's offset backwards.
   */
  #dueOffsets(): [string, Kafka.CommitOptionsPartition][] {
    for (const [key, { topic, partition }] of this.#delivered) if (!this.#internals.owns(topic, partition)) this.#delivered.delete(key);
    const committed = this.#stream && this.#internals.committedOffsets(this.#stream);
    return [...this.#delivered].filter(([key, it]) => it.offset >= (committed?.get(key) ?? Infinity));
  }

  /**
   * Rejoins the group if a topic has got more partitions. With the classic group protocol, nothing else would assign
   * them.
   */
  async #rejoinIfGrown(): Promise<void> {
    // The leader also watches the topics of other members. If one of those is deleted, the request fails, and we ask
    // for our own topics only.
    const own = (): Promise<Kafka.ClusterMetadata> => this.#kafka.metadata({ topics: [...this.#topics.names] });
    const metadata = await this.#kafka.metadata({ topics: this.#topics.dealt }).catch(own);
    if (!this.#topics.haveGrown(metadata) || this.#interruption.signal.aborted) return;
    this.#topics.noteDealt(metadata);
    await this.#kafka.joinGroup({});
  }

  async #leave(): Promise<void> {
    // Without cached metadata, the client would close without leaving.
    if (this.#internals.isMember) await waitAtMost(WIND_DOWN_MS, this.#kafka.metadata({ topics: [] }).catch(() => {}));
    try {
      await this.#kafka.close(true);
    } catch (error) {
      warn(this.#settings, `cannot leave the Kafka group: ${textOf(error)}`);
      this.#internals.forgetMembership();
      await this.#kafka.close(true);
    }
  }

  readonly #onError = (error: unknown): void => {
    if (this.#interruption.signal.aborted) return;
    this.#logError(error);
    if (isFatal(error)) this.#onFatal(error);
    this.#interrupt();
  };

  /** The client reports no error until it has used up its retries, and with `retries: true` that is never. */
  #loggingRetries(given: number | Kafka.RetryDelayGetter = DEFAULT_RETRY_DELAY_MS): Kafka.RetryDelayGetter {
    return (client, operation, attempt, retries, error) => {
      if (attempt > DEFAULT_RETRIES && now() >= this.#retryLoggedAt + RETRY_LOG_MS) {
        this.#retryLoggedAt = now();
        this.#logError(error);
      }
      return typeof given === "function" ? given(client, operation, attempt, retries, error) : given;
    };
  }

  #logError(error: unknown): void {
    warn(this.#settings, `cannot read from Kafka: ${textOf(error)}${connectionAdviceFor(error, this.#lastAddress)}`);
  }

  #interrupt(): void {
    this.#interruption.abort();
    this.#readable.ring();
  }
}

/** The receipt keeps only each partition's next offset, and adds that to `delivered`. */
function receiptFor(records: Kafka.Message[], delivered: Offsets): Receipt {
  const offsets: Offsets = new Map();
  for (const [index, { topic, partition, offset, leaderEpoch }] of records.entries()) {
    const next = records[index + 1];
    if (next?.partition === partition && next.topic === topic) continue;
    offsets.set(keyOf(topic, partition), { topic, partition, offset: offset + 1n, leaderEpoch });
  }
  return () => offsets.forEach((it, key) => delivered.set(key, it));
}
