// What the Kafka loop remembers of the topics, so that it notices added partitions, and a topic that was deleted and
// created again.

import type { ClusterMetadata } from "@platformatic/kafka" with { "resolution-mode": "import" };

export class Topics {
  /** Those that this member reads. */
  readonly names: readonly string[];
  readonly #ids = new Map<string, string>();
  #partitionCounts = new Map<string, number>();

  constructor(names: readonly string[]) {
    this.names = names;
  }

  /**
   * The topics whose partitions were last assigned. For the group's leader, they include those that only other members
   * read.
   */
  get dealt(): string[] {
    return [...this.#partitionCounts.keys()];
  }

  /** The metadata can lack a topic's entry, if the client's cache was cleared during the request. */
  noteDealt({ topics }: ClusterMetadata): void {
    this.#partitionCounts = new Map([...topics].map(([name, it]) => [name, it?.partitionsCount ?? 0]));
  }

  haveGrown({ topics }: ClusterMetadata): boolean {
    return [...topics].some(([name, it]) => it?.partitionsCount > (this.#partitionCounts.get(name) ?? Infinity));
  }

  /** Returns the topics of this member that now have another id, with their number of partitions. */
  noteIds({ topics }: ClusterMetadata): [name: string, partitionCount: number][] {
    const replaced: [string, number][] = [];
    for (const name of this.names) {
      const topic = topics.get(name);
      if (!topic) continue;
      if (topic.id !== (this.#ids.get(name) ?? topic.id)) replaced.push([name, topic.partitionsCount]);
      this.#ids.set(name, topic.id);
    }
    return replaced;
  }

  nameOf(id: string): string {
    return this.names.find((it) => this.#ids.get(it) === id) ?? id;
  }
}
