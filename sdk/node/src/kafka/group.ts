// Tells `Offsets` of each rebalance, and commits the offsets that are due. "The client" is the Consumer of
// @platformatic/kafka.

import type * as Kafka from "@platformatic/kafka" with { "resolution-mode": "import" };
import { warn } from "../inbox/log.js";
import type { Settings } from "../processing/policy.js";
import { isExpulsion, textOf } from "./errors.js";
import { keyOf, type Internals, type Stream } from "./library.js";
import type { Offset, Offsets } from "./offsets.js";
import type { Topics } from "./topics.js";

export class Commits {
  readonly #kafka: Kafka.Consumer;
  readonly #internals: Internals;
  readonly #offsets: Offsets;
  readonly #topics: Topics;
  readonly #settings: Settings;
  /**
   * With the fallbackMode "latest", the offset at which each partition was first read. Until that is committed, the next
   * stream must start there too, because a second "latest" would skip records.
   */
  readonly #starts = new Map<string, bigint>();
  /** Whether an assigned partition may start at its end, and have no offset in Kafka yet. */
  #mayLackOffsets = false;
  #stream: Stream | undefined;
  #memberId: string | null = null;
  /** The offsets of the running commit. */
  #committing: Offset[] = [];
  #lastCommit = Promise.resolve();
  /** Resolves when the starts of the last assignment are committed, or that has failed. No record may run before. */
  startsCommitted = Promise.resolve();

  constructor(kafka: Kafka.Consumer, internals: Internals, offsets: Offsets, topics: Topics, settings: Settings) {
    this.#kafka = kafka;
    this.#internals = internals;
    this.#offsets = offsets;
    this.#topics = topics;
    this.#settings = settings;
    kafka.on("consumer:group:join", ({ memberId }) => {
      if (memberId !== this.#memberId) this.#loseAll();
      this.#memberId = memberId;
      offsets.revoke(() => true);
      if (this.#stream) internals.resetPositions(this.#stream, this.#starts);
    });
    kafka.on("consumer:heartbeat:error", ({ error }) => isExpulsion(error) && this.#loseAll());
    kafka.on("consumer:heartbeat:end", () => this.#revokeMoved());
  }

  /**
   * The stream emits "offsets" whenever it has set its positions anew. It can then still hold records of the old
   * positions, which `takeOldRecords` must give their tickets first.
   */
  watch(stream: Stream, startsAtEnd: boolean, takeOldRecords: () => void): void {
    this.#stream = stream;
    this.#internals.resetPositions(stream, this.#starts);
    stream.on("offsets", () => {
      takeOldRecords();
      for (const [place, start] of this.#internals.startsOf(stream)) this.#offsets.assign(place, start);
      if (!startsAtEnd) return;
      this.#internals.noteStarts(stream, this.#starts);
      this.#mayLackOffsets = true;
      this.startsCommitted = this.commit();
    });
  }

  /** The topic was deleted and created again. We drop the uncommitted offsets of all topics, so others get some duplicates. */
  startAnew(topic: string, partitionCount: number): void {
    this.#loseAll();
    // the old topic may have had more
    for (let partition = partitionCount; this.#starts.delete(keyOf(topic, partition)); ) partition++;
    for (let partition = 0; partition < partitionCount; partition++) this.#starts.set(keyOf(topic, partition), 0n);
  }

  /** Never rejects. Commits run one after the other, because an overtaken one would move an offset backwards. */
  commit(): Promise<void> {
    const warnOfFailure = (error: unknown): void => warn(this.#settings, `cannot commit Kafka's offsets: ${textOf(error)}`);
    return (this.#lastCommit = this.#lastCommit.then(() => this.#commitDue()).catch(warnOfFailure));
  }

  async #commitDue(): Promise<void> {
    if (this.#mayLackOffsets) await this.#findMissingOffsets();
    this.#notePositions();
    if (this.#offsets.due().length === 0) return;
    // A commit names its topics, so it would also succeed for a topic that was created again. Fresh metadata shows that
    // first, and startAnew() then drops the offsets.
    await this.#kafka.metadata({ topics: [...this.#topics.names], forceUpdate: true });
    this.#revokeMoved();
    const offsets = (this.#committing = this.#offsets.due());
    if (offsets.length > 0) await this.#kafka.commit({ offsets });
    for (const it of offsets) this.#offsets.noteCommitted(it);
  }

  /** Records in the stream's own buffer have no tickets yet, and a stream that has failed may have dropped some. */
  #notePositions(): void {
    const stream = this.#stream;
    if (!stream || stream.destroyed || stream.readableLength > 0) return;
    for (const [place, position] of this.#internals.positionsOf(stream)) this.#offsets.notePosition(place, position);
  }

  /** The stream does not say whether a partition starts at the group's offset or at its end, so we ask Kafka. */
  async #findMissingOffsets(): Promise<void> {
    const topics = this.#internals.assignments;
    this.#mayLackOffsets = false;
    if (topics.length === 0) return;
    const committed = await this.#kafka.listCommittedOffsets({ topics }).catch((error: unknown) => {
      this.#mayLackOffsets = true;
      throw error;
    });
    for (const { topic, partitions } of topics) {
      for (const partition of partitions) {
        const start = this.#starts.get(keyOf(topic, partition));
        if (start !== undefined && committed.get(topic)?.[partition] === -1n) this.#offsets.noteMissing({ topic, partition }, start);
      }
    }
  }

  /** With the group protocol "consumer", no event says that a partition has moved away. */
  #revokeMoved(): void {
    this.#offsets.revoke(({ topic, partition }) => !this.#internals.owns(topic, partition));
  }

  /** If Kafka refuses a commit of a removed member, the client joins again and repeats it, so we empty that commit. */
  #loseAll(): void {
    this.#offsets.loseAll();
    this.#committing.length = 0;
  }
}
