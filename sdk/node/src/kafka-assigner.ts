// Deals the partitions as the group's leader. The client's assigners deal only the leader's topics, and its round robin
// also gives partitions to members that do not read them. Either way, some would stay unread.

import type * as Kafka from "@platformatic/kafka" with { "resolution-mode": "import" };
import type { Library } from "./kafka-library.js";
import type { KafkaOptions } from "./kafka-options.js";
import type { Topics } from "./kafka-topics.js";

/** Returns the option to add, if any. The protocols keep their names, so a group can have members without this assigner. */
export function assignerFor(library: Library, options: KafkaOptions, topics: Topics): { partitionAssigner?: Kafka.GroupPartitionsAssigner } {
  if (options.groupProtocol === "consumer" || options.partitionAssigner || options.partitionAssignerTopicsSelector) return {};
  // If the group has chosen another of the protocols, no member owns a partition, and the sticky assigner deals them all.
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
