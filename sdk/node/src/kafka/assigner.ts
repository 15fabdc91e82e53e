// Assigns the partitions if this member is the group's leader. The Kafka client's own assigners consider only the
// topics that the leader reads, and its round robin also gives partitions to members that do not read their topic.
// Either way, some partitions would stay unread.

import type * as Kafka from "@platformatic/kafka" with { "resolution-mode": "import" };
import type { Library } from "./library.js";
import type { KafkaOptions } from "./settings.js";
import type { Topics } from "./topics.js";

/**
 * Returns the Kafka option that installs our assigner, unless the application or the broker assigns. The protocols keep
 * their names, so a group can also have members without this assigner.
 */
export function assignerFor(library: Library, options: KafkaOptions, topics: Topics): { partitionAssigner?: Kafka.GroupPartitionsAssigner } {
  if (options.groupProtocol === "consumer" || options.partitionAssigner || options.partitionAssignerTopicsSelector) return {};
  // With several protocols, the group may choose another one than cooperative-sticky. The sticky assigner then still
  // works: no member reports owned partitions, so it assigns all of them.
  const assign = options.protocols?.some((it) => it.name === "cooperative-sticky") ? library.cooperativeStickyAssigner : roundRobin;
  return {
    partitionAssigner(leader, members, _ofLeader, metadata) {
      topics.noteDealt(metadata);
      return assign(leader, members, new Set(metadata.topics.keys()), metadata);
    },
  };
}

/** The count goes on from one topic to the next, so that topics with few partitions do not all go to one member. */
const roundRobin: Kafka.GroupPartitionsAssigner = (_leader, members, topics, metadata) => {
  const shares = [...members.keys()].map((memberId) => ({ memberId, assignments: new Map<string, Kafka.GroupAssignment>() }));
  let dealt = 0;
  for (const topic of topics) {
    const readers = shares.filter((it) => members.get(it.memberId)?.topics?.includes(topic));
    const all = [...Array(metadata.topics.get(topic)?.partitionsCount ?? 0).keys()];
    for (const [seat, { assignments }] of readers.entries()) {
      const partitions = all.filter((it) => (dealt + it) % readers.length === seat);
      if (partitions.length > 0) assignments.set(topic, { topic, partitions });
    }
    dealt += all.length;
  }
  return shares;
};
