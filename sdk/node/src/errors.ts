// Reads what a handler or the driver has thrown. JavaScript can throw any value.

import { inspect, types } from "node:util";

/** Names only the type of the value, which could be a payload. */
export function wrongType(name: string, expected: string, value: unknown): TypeError {
  const found = typeof value === "number" ? value : Object.prototype.toString.call(value).slice(8, -1);
  return new TypeError(`${name} must be ${expected}, not ${found}`);
}

/** Returns the outermost SQLSTATE, but 25P02 only if the error that aborted the transaction is missing. */
export function sqlstateOf(error: unknown): string | undefined {
  const codes = chainOf(error).flatMap((it) => {
    const code = property(it, "originalCode") ?? property(it, "code"); // the first is Prisma's
    if (typeof code !== "string") return [];
    // Other errors have codes of five characters too, such as EPIPE. Only those from the server have a severity.
    const isSqlstate = /^\d[0-9A-Z]{4}$/.test(code) || (/^[0-9A-Z]{5}$/.test(code) && property(it, "severity"));
    return isSqlstate ? [code] : [];
  });
  return codes.find((it) => it !== "25P02") ?? codes[0];
}

/** Whether the inbox may have refused the message itself, which no redelivery can fix (W16). */
export const mayBeInvalid = (error: unknown): boolean => /^(22...|42704)$/.test(sqlstateOf(error) ?? "");

/** Whether a statement has met a timeout or a conflict, or has lost its connection (W10). */
export function isInterruption(error: unknown): boolean {
  const sqlstate = sqlstateOf(error);
  return sqlstate === undefined || /^(08|40|57|25P03|55P03)/.test(sqlstate);
}

/** A TypeError also stands for a missing field, and a RangeError for truncated bytes. */
const COMPLAINTS: unknown[] = ["SyntaxError", "TypeError", "RangeError", "URIError", "ZodError"];

/** Whether a parser has complained of its input. An unknown error does not count, because a schema registry may be down. */
export function isBadContent(error: unknown): boolean {
  const chain = chainOf(error);
  return chain.some((it) => COMPLAINTS.includes(property(it, "name"))) && !chain.some(isFromNetwork) && !sqlstateOf(error);
}

/** fetch() reports every failure as a TypeError. */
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

/** Returns the frames of an error's stack, each after a line break. The error's text comes before them, and can look like one. */
export function framesOf(error: unknown): string {
  const [stack, text] = [property(error, "stack"), property(error, "message")];
  if (typeof stack !== "string" || typeof text !== "string" || !stack.includes(text)) return "";
  return stack.slice(stack.indexOf(text) + text.length).match(/\n +at .*/g)?.join("") ?? "";
}

/** Names an error for telemetry. A subclass need not set its name, and that of pg's DatabaseError is "error". */
export function classOf(error: unknown): string {
  if (!isError(error)) return "_OTHER";
  return /^error$/i.test(error.name) ? error.constructor.name : error.name;
}

/** Returns the text and the stack trace of an error and its causes. Their other properties can hold credentials. */
export function describe(error: unknown, further: Error | undefined): string {
  return [...new Set([...chainOf(error), ...(further ? [further] : [])])].map(describeOne).join("\nCaused by: ");
}

function describeOne(error: unknown): string {
  try {
    if (!isError(error)) return typeof error === "string" ? error : inspect(error, { depth: 0 });
    // The first line of the stack misses later changes of the name and the message.
    return [String(error), ...(error.stack?.match(/^ +at .*/gm) ?? [])].join("\n");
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
    const prismaCause = property(property(link, "meta"), "driverAdapterError");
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

function isError(value: unknown): value is Error {
  return types.isNativeError(value) || value instanceof Error;
}
