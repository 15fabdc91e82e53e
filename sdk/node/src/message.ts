// Checks the fields of a message, and converts them to what the inbox stores.

import { types } from "node:util";
import { wrongType } from "./errors.js";
import { bytesOf, replaceInvalid, storedKey } from "./text.js";

/** Pass bytes as `payload` or a string as `payloadText`, and read the same one in the handler. */
export interface Message {
  id: string | null;
  context?: string | null;
  payload?: Buffer | null;
  /** Takes precedence over `payload`. A message with neither is a tombstone. */
  payloadText?: string | null;
  type?: string | null;
  /** pg represents a bigint as a string. */
  position?: string | null;
  messageKey?: Buffer | null;
  headers?: Record<string, string> | null;
  /** The failures so far. A handler sees 0 for a delivery from the broker. */
  attempts?: number;
  /** A poll sets this if the message's last lease has expired. */
  alone?: boolean;
  /** A poll sets this to the id of the message's row. */
  messageId?: string;
}

/** A message as process() and put() accept it. Integers become their decimal text. */
export interface Delivery extends Omit<Message, "id" | "context" | "position" | "payload" | "messageKey"> {
  id: string | number | bigint | null;
  context?: string | number | bigint | null;
  position?: string | number | bigint | null;
  payload?: Uint8Array | null;
  messageKey?: Uint8Array | null;
}

/** The arguments of a function of the inbox, by name. */
export type Arguments = Record<string, unknown>;

/** A checked message on its way through the inbox. */
export interface Job {
  readonly message: Message;
  readonly args: Arguments;
  /** The inbox has its content, so `args` leaves that out. */
  readonly isPolled: boolean;
  /** Why it cannot be in a batch. */
  runsAlone: "suspect" | "failed" | undefined;
}

export function jobOf(delivery: Delivery, isPolled: boolean): Job {
  const message = checkedMessage(delivery);
  const { id, context, type, position, alone } = message;
  const args = { id, context, type, position, ...(isPolled ? {} : contentOf(message)) };
  return { message, args, isPolled, runsAlone: isPolled && alone ? "suspect" : undefined };
}

/** Identifies a message among those of one consumer (W21). */
export function keyOf({ type, id }: Message): string {
  return JSON.stringify([type ?? null, id]);
}

/** Throws for a wrong type, which pg would convert to some text. */
function checkedMessage(delivery: Delivery): Message {
  if (typeof delivery !== "object" || delivery === null) throw wrongType("a message", "an object", delivery);
  return {
    ...delivery,
    id: optional(delivery.id, (it) => key("id", it)) ?? null,
    context: optional(delivery.context, (it) => key("context", it)),
    type: optional(delivery.type, (it) => storedKey(text("type", it))),
    position: optional(delivery.position, position),
    payload: optional(delivery.payload, (it) => bytes("payload", it)),
    payloadText: optional(delivery.payloadText, (it) => text("payloadText", it)),
    messageKey: optional(delivery.messageKey, (it) => bytes("messageKey", it)),
    headers: delivery.headers,
    attempts: delivery.attempts ?? 0,
  };
}

/** A string is sent as its bytes. The inbox stores the same, and the database's encoding cannot refuse them. */
function contentOf({ payload, payloadText, messageKey, headers }: Message): Arguments {
  return {
    payload: optional(payloadText, bytesOf) ?? payload,
    message_key: messageKey,
    headers: optional(headers, (it) => JSON.stringify(jsonObject(it))),
  };
}

function optional<From, To>(value: From | null | undefined, convert: (value: From) => To): To | null | undefined {
  if (value === undefined) return undefined;
  return value === null ? null : convert(value);
}

/** A number beyond 2^53 has already been rounded, perhaps to the id of another message. */
function key(name: string, value: unknown): string {
  if (typeof value === "string") return storedKey(value);
  if (typeof value === "bigint" || Number.isSafeInteger(value)) return String(value);
  throw wrongType(name, "a string, a safe integer or a bigint", value);
}

function position(value: unknown): string {
  const digits = key("position", value);
  if (/^\s*[+-]?\d+\s*$/.test(digits) && BigInt.asIntN(64, BigInt(digits)) === BigInt(digits)) return digits;
  throw new RangeError("position must be an integer of 64 bits");
}

function text(name: string, value: unknown): string {
  if (typeof value !== "string") throw wrongType(name, "a string", value);
  return value;
}

function bytes(name: string, value: unknown): Buffer {
  if (!types.isUint8Array(value)) throw wrongType(name, "a Buffer or a Uint8Array", value);
  return Buffer.isBuffer(value) ? value : Buffer.from(value.buffer, value.byteOffset, value.byteLength);
}

function jsonObject(value: unknown): object {
  if (Object.prototype.toString.call(value) !== "[object Object]") throw wrongType("headers", "plain JSON", value);
  return Object.fromEntries(Object.entries(value as object).map(([name, it]) => [replaceInvalid(name), json(it)]));
}

/** Other clients can store any JSON as a header, and a handler can pass it on. A Buffer would not come back as one. */
function json(value: unknown): unknown {
  if (typeof value === "string") return replaceInvalid(value);
  if (value === undefined || value === null || typeof value === "boolean" || Number.isFinite(value)) return value;
  return Array.isArray(value) ? value.map(json) : jsonObject(value);
}
