import { checkName, wrongType } from "../inbox/errors.js";
import type { Logger } from "../inbox/log.js";
import { MAX_INTERVAL_MS, MAX_TIMER_MS } from "../inbox/time.js";
import { ISOLATION_LEVELS, type Isolation } from "../inbox/transaction.js";

export interface Options {
  /** A message is dead-lettered after this many failures. The default is 10. */
  maxAttempts?: number | undefined;
  /** The wait after the first failure, which doubles with each further one. The default is 10 seconds. */
  backoffMs?: number | undefined;
  /** A polled message comes back this long after a crash. The default is 30 seconds. */
  leaseMs?: number | undefined;
  /**
   * A handler that runs longer has failed: its signal is aborted, and its transaction ends. The default is ten leases,
   * but at least five minutes.
   */
  timeoutMs?: number | undefined;
  /**
   * How many messages may share a transaction in processBatch() and work(). The default is 1, or 500 for a bulk() handler.
   * Not for handlers that change a cache.
   */
  batchSize?: number | undefined;
  /**
   * How many contexts processBatch() handles at once, each on its own connection. The default is 1. work() has its own
   * number. With the `isolation` "serializable", contexts run one after the other, because they would conflict.
   */
  concurrency?: number | undefined;
  /** The longest wait between polls. A longer one lets a serverless database sleep. The default is 1 second. */
  pollIntervalMs?: number | undefined;
  /** This long after the stop, work() and consume() cancel their handlers, which uses no attempt. The default is no limit. */
  shutdownTimeoutMs?: number | undefined;
  /** The level of the transactions in which handlers run. The default is that of the connection. */
  isolation?: Isolation | undefined;
  /** The inbox's schema. The default is `inbox`. */
  schema?: string | undefined;
  /** Gets the warnings. The default is `console`. */
  logger?: Logger | undefined;
  /**
   * Says that the pool's connection is inside a test's transaction, so the consumer uses savepoints and commits nothing.
   * Deferred constraints are then not checked, and `isolation` and `concurrency` have no effect. The default is false.
   */
  testPool?: boolean | undefined;
}

export interface Settings extends Options {
  name: string;
  maxAttempts: number;
  backoffMs: number;
  leaseMs: number;
  schema: string;
  logger: Logger;
  testPool: boolean;
  isBulk: boolean;
  batchSize: number;
  concurrency: number;
  pollIntervalMs: number;
}

/** The inbox's limit for a poll or a batch. */
export const MAX_MESSAGES = 10_000;
/** The payloads of a batch or a list stay within this size. */
export const MAX_PAYLOAD_BYTES = 4 * 2 ** 20;
export const DEFAULT_LIST_SIZE = 500;

/** Adds the defaults. A wrong value is refused now, because the inbox would refuse it only at the first failure. */
export function checkedSettings(name: string, given: Options, isBulk: boolean): Settings {
  const { schema = "inbox", maxAttempts = 10, backoffMs = 10_000, leaseMs = 30_000, timeoutMs } = given;
  const { batchSize = isBulk ? DEFAULT_LIST_SIZE : 1 } = given;
  const { concurrency = 1, pollIntervalMs = 1000, shutdownTimeoutMs, isolation, logger = console, testPool = false } = given;
  checkName("the consumer's name", name);
  checkName("schema", schema);
  checkCount("maxAttempts", maxAttempts, 2 ** 31 - 1);
  checkRange("backoffMs", backoffMs, 0, MAX_INTERVAL_MS);
  checkRange("leaseMs", leaseMs, 1, MAX_INTERVAL_MS);
  if (timeoutMs !== undefined) checkRange("timeoutMs", timeoutMs, 1, MAX_TIMER_MS);
  checkCount("batchSize", batchSize, MAX_MESSAGES);
  checkCount("concurrency", concurrency, MAX_MESSAGES);
  checkRange("pollIntervalMs", pollIntervalMs, 1, MAX_TIMER_MS);
  if (shutdownTimeoutMs !== undefined) checkRange("shutdownTimeoutMs", shutdownTimeoutMs, 0, MAX_TIMER_MS);
  if (isolation !== undefined && !ISOLATION_LEVELS.includes(isolation)) {
    throw new RangeError(`isolation must be one of "${ISOLATION_LEVELS.join('", "')}"`);
  }
  if (typeof logger?.warn !== "function") throw wrongType("logger", "an object with a method warn", logger);
  if (typeof testPool !== "boolean") throw wrongType("testPool", "a boolean", testPool);
  const limits = { maxAttempts, backoffMs, leaseMs, timeoutMs, batchSize, concurrency, pollIntervalMs, shutdownTimeoutMs };
  return { name, schema, logger, isolation, testPool, isBulk, ...limits };
}

export function checkCount(name: string, value: number, max: number): void {
  checkRange(name, value, 1, max);
  if (!Number.isInteger(value)) throw wrongType(name, "an integer", value);
}

function checkRange(name: string, value: number, min: number, max: number): void {
  if (typeof value !== "number") throw wrongType(name, "a number", value);
  if (!(value >= min && value <= max)) throw new RangeError(`${name} must be from ${min} to ${max}, not ${value}`);
}
