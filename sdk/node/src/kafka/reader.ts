// Reads the topics as a member of the group, and passes their records on. "The client" is the Consumer of
// @platformatic/kafka.
//
// The client's stream of records ends at most errors. The reader then opens another one, at the committed offsets. It
// keeps the client itself: if an old one could not leave the group, it would hold its partitions until its session has
// timed out.

import type * as Kafka from "@platformatic/kafka" with { "resolution-mode": "import" };
import { warn } from "../inbox/log.js";
import { Bell, now, waitAtMost } from "../inbox/time.js";
import type { Settings } from "../processing/policy.js";
import { onAbort, pause, unlessAborted } from "../processing/signals.js";
import { assignerFor } from "./assigner.js";
import { RecordBuffer, type Fetched } from "./buffer.js";
import { connectionAdviceFor, isExpulsion, isFatal, isFenced, textOf } from "./errors.js";
import { Commits } from "./group.js";
import { Internals, onFailedHeartbeat, onFailedLookup, onLostOffset, type Library, type Stream } from "./library.js";
import { Membership } from "./membership.js";
import type { Offsets } from "./offsets.js";
import type { Polls } from "./polls.js";
import { pollSize, type CheckedOptions } from "./settings.js";
import { Topics } from "./topics.js";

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
/** Two members with one groupInstanceId fence each other at every heartbeat, but the log gets a line only this often. */
const FENCE_LOG_MS = 30_000;

export class Reader {
  readonly #library: Library;
  readonly #kafka: Kafka.Consumer;
  readonly #internals: Internals;
  readonly #topics: Topics;
  readonly #fallbackMode: Kafka.MessagesStreamFallbackModeValue;
  readonly #polls: Polls;
  readonly #settings: Settings;
  readonly #onFatal: (error: unknown) => void;
  readonly #offsets: Offsets;
  readonly #commits: Commits;
  readonly #membership: Membership;
  readonly #readable = new Bell();
  #stream: Stream | undefined;
  #buffer: RecordBuffer | undefined;
  /** Is aborted when the current stream must end: after an error, or at the stop. */
  #interruption = new AbortController();
  /** Is aborted when the loop must give up the poll that it has taken. With finishOnStop, the stop does not do that. */
  #giveUp = new AbortController();
  #upkeep: Promise<void> | undefined;
  /** The broker to which a connection was last opened or closed. */
  #lastAddress = "";
  #retryLoggedAt = -Infinity;
  #fenceLoggedAt = -Infinity;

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
    this.#offsets = polls.offsets;
    this.#commits = new Commits(kafka, this.#internals, polls.offsets, this.#topics, settings);
    this.#membership = new Membership(kafka, "sessionTimeout" in options ? options.sessionTimeout : undefined);
    kafka.on("error", this.#onError);
    for (const event of ["client:broker:connect", "client:broker:disconnect"] as const) {
      kafka.on(event, ({ broker }: Kafka.ConnectionPoolEventPayload) => (this.#lastAddress = `${broker.host}:${broker.port}`));
    }
    // With the group protocol "consumer", the client does not rejoin by itself after it has been expelled.
    kafka.on("consumer:heartbeat:error", ({ error }) => this.#onError(error));
    kafka.on("consumer:heartbeat:stalled", ({ lastError }) => this.#onError(lastError ?? new Error("the heartbeats have stalled")));
    kafka.on("consumer:heartbeat:end", () => {
      if (!this.#stream || this.#giveUp.signal.aborted) return;
      const upkeep = (): Promise<void> => this.#commits.commit().then(() => this.#rejoinIfGrown());
      this.#upkeep ??= upkeep().catch(this.#onError).finally(() => (this.#upkeep = undefined));
    });
    // If an assignment has a partition that the client's cached metadata lacks, the client throws outside of any call,
    // which ends the process. An assignment comes with a join or with the answer to a heartbeat, so we clear the cache
    // at both.
    for (const event of ["consumer:group:join", "consumer:heartbeat:start"] as const) kafka.on(event, () => this.#internals.forgetMetadata());
    kafka.on("client:metadata", (metadata) => {
      for (const [topic, partitionCount] of this.#topics.noteIds(metadata)) this.#startAnew(topic, partitionCount);
    });
  }

  get canRead(): boolean {
    return this.#membership.isIntact && !this.#polls.isRepeatingCheck;
  }

  /** At `stop`, it reads no more. At `halt`, it also starts no further message. */
  async run(stop: AbortSignal, halt: AbortSignal): Promise<void> {
    const listeners = [
      onAbort(stop, () => this.#endReading()),
      onAbort(halt, () => this.#interrupt()),
      onFailedHeartbeat(this.#library, this.#kafka, (error) => {
        if (isFenced(error) || isExpulsion(error)) this.#membership.lose();
        if (isFenced(error)) this.#warnOfFence();
      }),
      onFailedLookup(this.#library, this.#kafka, this.#onError),
      onLostOffset(this.#library, this.#kafka, (topicId, partition) => {
        const place = `${this.#topics.nameOf(topicId)}-${partition}`;
        warn(this.#settings, `Kafka no longer has the offset of ${place}, so unread records may be lost`);
      }),
    ];
    const handlersEnded = this.#polls.run();
    while (!stop.aborted) {
      [this.#interruption, this.#giveUp] = [new AbortController(), new AbortController()];
      const opened = this.#openStream().catch(this.#onError);
      await unlessAborted(stop, opened);
      const givenUp = await this.#read(this.#interruption.signal);
      // If only the stream has failed, the dispatcher goes on. The next stream repeats its records, as duplicates.
      if (stop.aborted) await this.#polls.end(handlersEnded);
      await waitAtMost(WIND_DOWN_MS, Promise.all([opened, this.#upkeep]).then(() => this.#commits.commit()));
      const unread = await this.#closeStream();
      this.#offsets.drop([...(stop.aborted ? [] : givenUp), ...unread].map((it) => it.ticket));
      await pause(REOPEN_MS, stop);
    }
    await this.#polls.end(handlersEnded);
    for (const withdraw of listeners) withdraw();
    await this.#leave();
  }

  /** Returns the records of the last poll that it has given up. */
  async #read(interrupted: AbortSignal): Promise<Fetched[]> {
    while (!interrupted.aborted) {
      const poll = this.#buffer?.takePoll() ?? [];
      if (poll.length === 0) {
        await this.#readable.wait(Infinity);
        continue;
      }
      await unlessAborted(interrupted, this.#commits.startsCommitted);
      const givenUp = await this.#polls.deliver(poll, this.#giveUp.signal);
      if (givenUp.length > 0) return givenUp;
      await this.#polls.waitForRoom(interrupted);
    }
    return [];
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
    const buffer = new RecordBuffer(stream, pollSize(this.#settings), this.#offsets, () => this.#readable.ring());
    this.#buffer = buffer;
    this.#commits.watch(stream, this.#fallbackMode === "latest", () => buffer.emptyStream());
  }

  /**
   * Starts a topic from its beginning, because it was deleted and created again. The client would read the new topic
   * from its position in the old one, and we would commit offsets of the old one. Both would skip records.
   */
  #startAnew(topic: string, partitionCount: number): void {
    warn(this.#settings, `the topic ${topic} was created again`);
    this.#commits.startAnew(topic, partitionCount);
    this.#interrupt();
    // If the topic has fewer partitions now, the stream's next fetch would throw outside of any call.
    this.#stream?.destroy();
  }

  /**
   * Waits until the stream has closed. It unsubscribes its topics then, which must not happen after the next one has
   * opened. Returns the records that the loop has not taken from it.
   */
  async #closeStream(): Promise<Fetched[]> {
    const [stream, buffer] = [this.#stream, this.#buffer];
    this.#stream = this.#buffer = undefined;
    this.#offsets.revoke(() => true);
    if (stream && !stream.closed) await new Promise<void>((resolve) => stream.destroy().on("close", resolve));
    return buffer?.takeRest() ?? [];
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

  #warnOfFence(): void {
    if (now() < this.#fenceLoggedAt + FENCE_LOG_MS) return;
    this.#fenceLoggedAt = now();
    warn(this.#settings, "Kafka has fenced this member, because another has the same groupInstanceId: give each process its own");
  }

  #interrupt(): void {
    this.#giveUp.abort();
    this.#endReading();
  }

  #endReading(): void {
    this.#interruption.abort();
    this.#readable.ring();
  }
}
