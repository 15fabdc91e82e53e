import { debuglog } from "node:util";
import type { Pool } from "pg";
import { kindOf, textWithCauses } from "./errors.js";
import type { Message } from "./message.js";

/** `console`, pino, winston and NestJS's Logger all fit. */
export interface Logger {
  warn(message: string): unknown;
}

/** What the log needs of a consumer's settings. */
export interface LogSettings {
  readonly name: string;
  readonly logger: Logger;
}

export function log(logger: Logger, text: string): void {
  try {
    logger.warn(text);
  } catch {
    // A message must not fail, and a worker must not end, because of its log.
  }
}

export function warn({ name, logger }: LogSettings, text: string): void {
  log(logger, `${name}: ${text}`);
}

/** Uses the logger's method `info` if it has one. That of `console` would write into the program's own output. */
export function inform({ name, logger: given }: LogSettings, text: string): void {
  const { info } = given as { info?: unknown };
  const logger = typeof info === "function" && given !== console ? { warn: info.bind(given) } : given;
  log(logger, `${name}: ${text}`);
}

const warnings = new WeakMap<LogSettings, Set<string>>();

/** Logs each text once for a consumer, with its first detail. */
export function warnOnce(settings: LogSettings, text: string, detail = ""): void {
  const known = warnings.getOrInsertComputed(settings, () => new Set());
  if (!known.has(text)) warn(settings, text + detail);
  known.add(text);
}

const testedNames = new Set<string>();

/**
 * Warns once for each consumer's name, because testPool loses messages in production, and we cannot tell a test's
 * transaction from one that a pool's hook has begun. Jest and Vitest set NODE_ENV to "test".
 */
export function warnOfTestPool(settings: LogSettings): void {
  if (process.env.NODE_ENV === "test") return; // some suites fail at any log
  if (!testedNames.has(settings.name)) warn(settings, "testPool is set, so nothing is committed");
  testedNames.add(settings.name);
}

/** Leaves out the error's text, which can quote the payload. inbox_messages.last_error has it. */
export function logFailure(settings: LogSettings, { id }: Message, error: unknown, result: string): void {
  warn(settings, `message ${JSON.stringify(id)} failed with ${kindOf(error)}: ${result}`);
}

const nodeDebug = debuglog("sequential-inbox");

/** pino and winston have these methods. */
interface LevelledLogger {
  isLevelEnabled?(level: string): boolean;
  debug?(message: string): unknown;
}

/**
 * A logger gets the line only if it says that its debug level is on, because the line can quote a payload, and `console`
 * would always print it. Otherwise NODE_DEBUG=sequential-inbox turns it on.
 */
export function debug({ name, logger: given }: LogSettings, line: () => string): void {
  const logger = given as LevelledLogger;
  try {
    if (logger.isLevelEnabled?.("debug")) logger.debug?.(`${name}: ${line()}`);
    else if (nodeDebug.enabled) nodeDebug("%s: %s", name, line());
  } catch {
    // A message must not fail because of its log.
  }
}

export function debugFailure(settings: LogSettings, messages: Message[], error: unknown): void {
  const others = messages.length > 1 ? ` and ${messages.length - 1} more` : "";
  debug(settings, () => `message ${JSON.stringify(messages[0]?.id)}${others} failed: ${textWithCauses(error)}`);
}

const listeningPools = new WeakSet<Pool>();

/**
 * Logs the pool's errors. Without a listener, the loss of an idle connection would end the process. A pool gets only
 * one listener, with the logger of its first consumer.
 */
export function logLostConnections(pool: Pool, logger: Logger): void {
  if (!listeningPools.has(pool)) pool.on("error", (error) => log(logger, `sequential-inbox: lost a connection: ${error}`));
  listeningPools.add(pool);
}
