// The errors with which a handler decides what becomes of its message (W8).

import { chainOf, wrongType } from "./errors.js";
import type { Message } from "./message.js";

interface Hint {
  /** In a bulk handler, the message that is meant. It then runs by itself, which spares the search for it. */
  about?: Message | undefined;
}

/**
 * The message that each error names. If it were a property of the error, its payload would reach every log that prints
 * the error.
 */
const hints = new WeakMap<Error, Message>();

/** Throw it in a handler to dead-letter the message at once. */
export class Permanent extends Error {
  override name = "Permanent";

  constructor(message?: string, options?: Hint & { cause?: unknown }) {
    super(message, options);
    if (options?.about) hints.set(this, options.about);
  }
}

/** Throw it in a handler to get the message again after the delay, at least 100 ms. That uses no attempt. */
export class Postpone extends Error {
  override name = "Postpone";
  readonly delayMs: number;

  constructor(delayMs: number, options?: Hint) {
    if (typeof delayMs !== "number" || Number.isNaN(delayMs)) throw wrongType("the delay", "milliseconds", delayMs);
    super(`postponed for ${delayMs} ms`);
    this.delayMs = delayMs;
    if (options?.about) hints.set(this, options.about);
  }
}

/** Returns the outermost Permanent or Postpone among the error and its causes, because ORMs wrap a handler's error. */
export function decisionOf(error: unknown): Permanent | Postpone | undefined {
  return chainOf(error).find((it) => it instanceof Permanent || it instanceof Postpone);
}

/** Returns the message that the outermost Permanent or Postpone names. */
export function hintOf(error: unknown): Message | undefined {
  const decision = decisionOf(error);
  return decision && hints.get(decision);
}
