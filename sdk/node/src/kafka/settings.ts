// Checks the arguments of consume(), and adds the defaults.

import type { ConsumerOptions, MessagesStreamFallbackModeValue } from "@platformatic/kafka" with { "resolution-mode": "import" };
import { checkName, wrongType } from "../inbox/errors.js";
import { DEFAULT_LIST_SIZE, type Settings } from "../processing/policy.js";

/** The options of the Consumer of @platformatic/kafka, and those of its method consume(). */
export type KafkaOptions = ConsumerOptions<Buffer, Buffer, Buffer, Buffer> & {
  mode?: "committed";
  /** Where a partition starts that has no committed offset. The default is "earliest". */
  fallbackMode?: MessagesStreamFallbackModeValue;
};

export type CheckedOptions = KafkaOptions & { fallbackMode: MessagesStreamFallbackModeValue };

const READ_COMMITTED = 1;
const MIN_POLL_SIZE = 100;
const NEEDS_BYTES = "the inbox stores a record's bytes, so parse them in the handler or in identify";

/** For each option that consume() decides: the only value that it accepts, and why. */
const FIXED: [option: string, value: unknown, reason: string][] = [
  ["autocommit", false, "it would acknowledge records before the inbox has them"],
  ["isolationLevel", READ_COMMITTED, "only READ_COMMITTED (1) skips the records of aborted transactions"],
  ["mode", "committed", "it would ignore the committed offsets, whereas fallbackMode says where a new group starts"],
  ["offsets", undefined, "they would replace the committed offsets"],
  ["maxFetches", 0, "the call runs until its signal is aborted"],
  ["deserializers", undefined, NEEDS_BYTES],
  ["beforeDeserialization", undefined, NEEDS_BYTES],
  ["registry", undefined, NEEDS_BYTES],
];

export function checkedOptions(options: KafkaOptions): CheckedOptions {
  if (typeof options !== "object" || options === null) throw wrongType("the Kafka options", "an object", options);
  for (const [option, value, reason] of FIXED) {
    const given: unknown = Reflect.get(options, option);
    if (given !== undefined && given !== value) throw new RangeError(`the Kafka option ${option} is refused: ${reason}`);
  }
  // The Kafka client would take an unknown fallbackMode for "latest", which skips records.
  const { fallbackMode = "earliest" } = options;
  if (!["earliest", "latest", "fail"].includes(fallbackMode)) throw new RangeError('fallbackMode must be "earliest", "latest" or "fail"');
  // An empty environment variable that is split at its commas gives [""], which names no broker either.
  if ([options.bootstrapBrokers ?? []].flat().every((it) => typeof it === "string" && it.trim() === "")) {
    throw new RangeError("the Kafka option bootstrapBrokers must name a broker");
  }
  // These defaults are lower than the Kafka client's. It decodes a whole fetch at once, by default up to 50 MiB, and
  // after a rebalance it waits for the running fetch, by default for up to 5 seconds.
  const { maxBytes = 2 ** 20, maxWaitTime = 500 } = options;
  // Without a limit, the request to leave the group can wait behind one to join, for as long as a rebalance takes.
  const { leaveGroupTimeout = 5000 } = options;
  return { ...options, fallbackMode, maxBytes, maxWaitTime, leaveGroupTimeout, autocommit: false, isolationLevel: READ_COMMITTED };
}

export function checkTopics(topics: readonly string[]): void {
  if (!Array.isArray(topics)) throw wrongType("the topics", "an array", topics);
  if (topics.length === 0) throw new RangeError("the topics must not be empty");
  for (const topic of topics) checkName("a topic", topic);
}

/**
 * Returns the most records in a poll. With batches, that is enough to fill one for each concurrent task, up to 500. For
 * a bulk handler, it is one list.
 */
export function pollSize({ batchSize, concurrency, isBulk }: Settings): number {
  const forAllTasks = isBulk || batchSize === 1 ? 0 : Math.min(batchSize * concurrency, DEFAULT_LIST_SIZE);
  return Math.max(MIN_POLL_SIZE, batchSize, forAllTasks);
}
