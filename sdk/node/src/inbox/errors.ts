// Reads what a handler or the driver has thrown. JavaScript can throw any value.

import { inspect } from "node:util";
import { PRISMA_CAUSE, PRISMA_SQLSTATE } from "../libraries/prisma.js";

/** The error names only the type of a value that is no number, because the value could be a payload. */
export function wrongType(name: string, expected: string, value: unknown): TypeError {
  const found = typeof value === "number" ? value : Object.prototype.toString.call(value).slice(8, -1);
  return new TypeError(`${name} must be ${expected}, not ${found}`);
}

export function checkName(name: string, value: string): void {
  if (typeof value !== "string") throw wrongType(name, "a string", value);
  if (value === "") throw new RangeError(`${name} must not be empty`);
}

/**
 * Returns the first SQLSTATE among the error and its causes. 25P02 says only that an earlier statement has aborted the
 * transaction, so any other SQLSTATE is preferred.
 */
export function sqlstateOf(error: unknown): string | undefined {
  const codes = chainOf(error).flatMap((it) => {
    const code = property(it, PRISMA_SQLSTATE) ?? property(it, "code");
    if (typeof code !== "string") return [];
    // Other errors have codes of five characters too, such as EPIPE. Only those from the server have a severity.
    const isSqlstate = /^\d[0-9A-Z]{4}$/.test(code) || (/^[0-9A-Z]{5}$/.test(code) && property(it, "severity"));
    return isSqlstate ? [code] : [];
  });
  return codes.find((it) => it !== "25P02") ?? codes[0];
}

/** Whether the inbox may have refused the message itself, which no redelivery can fix (W16). */
export const mayBeInvalid = (error: unknown): boolean => /^(22...|42704)$/.test(sqlstateOf(error) ?? "");

/** Whether the error is a serialization failure or a deadlock. */
export const isConflict = (error: unknown): boolean => /^40(001|P01)$/.test(sqlstateOf(error) ?? "");

const records = new WeakMap<object, unknown>();

/** Lets the Kafka loop's log name the record for which the inbox has thrown, also through processBatch(). */
export function noteRecord(error: unknown, headers: unknown): void {
  records.set(Object(error), Object(headers).kafka_record);
}

/** Whether the inbox has refused a record's context, because the consumer has no sequence. No repeat can cure that. */
export function lacksSequence(error: unknown): boolean {
  return records.has(Object(error)) && chainOf(error).some((it) => property(it, "constraint") === "inbox_declared");
}

export const notedRecord = (error: unknown): unknown => records.get(Object(error));

/**
 * The errors that parsers throw for bad input. A missing field causes a TypeError, and truncated bytes cause a
 * RangeError.
 */
const COMPLAINTS: unknown[] = ["SyntaxError", "TypeError", "RangeError", "URIError", "ZodError"];

/**
 * Whether an error of `identify` says that the record's content is bad, which no retry can fix. An unknown error does
 * not count, because a schema registry may only be down.
 */
export function isBadContent(error: unknown): boolean {
  const chain = chainOf(error);
  return chain.some((it) => COMPLAINTS.includes(property(it, "name"))) && !chain.some(isFromNetwork) && !sqlstateOf(error);
}

/** fetch() reports a network's failure as a TypeError, which would otherwise count as bad content. */
function isFromNetwork(error: unknown): boolean {
  const has = (name: string, pattern: RegExp): boolean => {
    const value = property(error, name);
    return typeof value === "string" && pattern.test(value);
  };
  return has("syscall", /./) || has("code", /^(E[A-Z]+$|UND_ERR)/) || has("name", /^(Abort|Timeout)Error$/) || has("message", /^fetch failed$/);
}

/** Names an error without its text, which can quote the payload. */
export function kindOf(error: unknown): string {
  const name = isError(error) ? property(error, "name") : undefined;
  return sqlstateOf(error) ?? (typeof name === "string" ? name : typeof error);
}

/**
 * Returns the frames of an error's stack, each after a line break. It skips the error's text at the top of the stack,
 * which can quote the payload, and can have lines that look like frames.
 */
export function framesOf(error: unknown): string {
  const [stack, text] = [property(error, "stack"), property(error, "message")];
  if (typeof stack !== "string" || typeof text !== "string" || !stack.includes(text)) return "";
  return stack.slice(stack.indexOf(text) + text.length).match(/\n +at .*/g)?.join("") ?? "";
}

/**
 * Returns the error's name, for telemetry. If that is only "Error", as in many subclasses and in pg's DatabaseError, it
 * returns the name of the class.
 */
export function classOf(error: unknown): string {
  if (!isError(error)) return "_OTHER";
  return /^error$/i.test(error.name) ? error.constructor.name : error.name;
}

/**
 * Returns the text and the stack trace of an error, of its causes, and of `further`. It leaves out their other
 * properties, which can hold credentials.
 */
export function describe(error: unknown, further: Error | undefined): string {
  const errors = new Set([...chainOf(error), ...(further ? [further] : [])]);
  return [...errors].map((it) => describeOne(it, { hasStack: true })).join("\nCaused by: ");
}

/** Like describe(), but without stack traces. */
export function textWithCauses(error: unknown): string {
  return chainOf(error).map((it) => describeOne(it, { hasStack: false })).join("\nCaused by: ");
}

function describeOne(error: unknown, { hasStack }: { hasStack: boolean }): string {
  try {
    if (!isError(error)) return typeof error === "string" ? error : inspect(error, { depth: 0 });
    // The stack's own first line is not used, because it misses later changes of the error's name and message.
    const frames = hasStack ? error.stack?.match(/^ +at .*/gm) : undefined;
    return [String(error), ...(frames ?? [])].join("\n");
  } catch {
    return "an error that cannot be printed";
  }
}

const MAX_CHAIN = 1000; // a getter can make up causes for ever

/** Returns the error, its causes and the members of an AggregateError, outermost first and each only once. */
export function chainOf(error: unknown): unknown[] {
  const chain = new Set([error]);
  for (const link of chain) {
    const members = property(link, "errors");
    const prismaCause = PRISMA_CAUSE.reduce(property, link);
    for (const next of [property(link, "cause"), prismaCause, ...(Array.isArray(members) ? members : [])]) {
      if (next !== undefined && next !== null && chain.size < MAX_CHAIN) chain.add(next);
    }
  }
  return [...chain];
}

function property(value: unknown, name: string): unknown {
  try {
    return (value as Record<string, unknown> | undefined)?.[name];
  } catch {
    return undefined; // the failure must be recorded even if a getter throws
  }
}

/** Error.isError() alone would miss a proxy of an error, and an object that only inherits from Error.prototype. */
function isError(value: unknown): value is Error {
  return Error.isError(value) || value instanceof Error;
}
