// Checks the fields of a message, and converts them to what the inbox stores.

import { types } from "node:util";
import { wrongType } from "./errors.js";
import { handOut, reconcile } from "./payloads.js";
import { replaceInvalid, storedKey, textOf } from "./text.js";

/** Pass bytes as `payload` or a string as `payloadText`. Either way, the handler gets the bytes as `payload`. */
export interface Message {
  id: string | null;
  context?: string | null;
  payload?: Buffer | null;
  /**
   * Takes precedence over `payload`, except in a copy of a handler's message in which only `payload` is new. A message
   * with neither is a tombstone.
   */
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

/** A message as process() and put() accept it. Integers become their decimal text, and bytes are read as UTF-8. */
export interface Delivery extends Omit<Message, "id" | "context" | "type" | "position" | "payload" | "messageKey" | "headers"> {
  id: Text | number | bigint | null;
  context?: Text | number | bigint | null;
  type?: Text | null;
  position?: Text | number | bigint | null;
  payload?: Uint8Array | null;
  messageKey?: Uint8Array | null;
  headers?: Record<string, Header> | ReadonlyMap<Text, Header> | null;
}

type Text = string | Uint8Array;
type Header = Text | Text[] | null | undefined;

/** The arguments of a function of the inbox, by name. */
export type Arguments = Record<string, unknown>;

export const payloadBytes = ({ payload }: Message): number => payload?.length ?? 0;

/**
 * A handler gets a copy, so that its changes do not reach the original, which may yet be stored, or run again (W34).
 */
export function copyOf(message: Message): Message {
  const { payload, messageKey, headers } = message;
  return handOut({
    ...message,
    payload: payload && Buffer.from(payload),
    messageKey: messageKey && Buffer.from(messageKey),
    headers: headers && copyOfHeaders(headers),
  });
}

/** structuredClone() is slow, and only headers with nested JSON need it. */
function copyOfHeaders(headers: Record<string, string>): Record<string, string> {
  const isFlat = Object.getPrototypeOf(headers) === Object.prototype && Object.values(headers).every((it) => Object(it) !== it);
  return isFlat ? { ...headers } : structuredClone(headers);
}

/**
 * Returns the message with the types of Message. Throws for a field of a wrong type, which pg would silently convert to
 * text (W15).
 */
export function checkedMessage(delivery: Delivery, isPolled: boolean): Message {
  if (typeof delivery !== "object" || delivery === null) throw wrongType("a message", "an object", delivery);
  const message = {
    ...delivery,
    id: optional(delivery.id, (it) => keyText("id", it)) ?? null,
    context: optional(delivery.context, (it) => keyText("context", it)),
    type: optional(delivery.type, (it) => storedKey(text("type", decoded(it)))),
    position: optional(delivery.position, position),
    payload: optional(delivery.payload, (it) => bytes("payload", it)),
    payloadText: optional(delivery.payloadText, (it) => text("payloadText", it)),
    messageKey: optional(delivery.messageKey, (it) => bytes("messageKey", it)),
    headers: (isPolled ? delivery.headers : optional(delivery.headers, (it) => jsonObject(it, String))) as Message["headers"],
    attempts: delivery.attempts ?? 0,
  };
  reconcile(message);
  return message;
}

/** Returns the JSON text in which the inbox stores headers. */
export const encodeHeaders = (headers: object): string => JSON.stringify(jsonObject(headers, replaceInvalid));

function optional<From, To>(value: From | null | undefined, convert: (value: From) => To): To | null | undefined {
  if (value === undefined) return undefined;
  return value === null ? null : convert(value);
}

/** A number beyond 2^53 has already been rounded, perhaps to the id of another message. */
function keyText(name: string, value: unknown): string {
  if (typeof value === "string" || types.isUint8Array(value)) return storedKey(text(name, decoded(value)));
  if (typeof value === "bigint" || Number.isSafeInteger(value)) return String(value);
  throw wrongType(name, "a string, bytes, a safe integer or a bigint", value);
}

/**
 * A position that is no integer of 64 bits counts as missing, so the inbox dead-letters the message if its sequence
 * needs one. If we threw an error, it would come again with each redelivery, and block the partition.
 */
function position(value: unknown): string | null {
  const digits = typeof value === "bigint" || Number.isSafeInteger(value) ? String(value) : decoded(value);
  if (typeof digits !== "string" || !/^[ \t-\r]*[+-]?\d+[ \t-\r]*$/.test(digits)) return null;
  return BigInt.asIntN(64, BigInt(digits)) === BigInt(digits) ? digits : null;
}

function decoded(value: unknown): unknown {
  return types.isUint8Array(value) ? textOf(Buffer.from(value)) : value;
}

function text(name: string, value: unknown): string {
  if (typeof value !== "string") throw wrongType(name, "a string", value);
  return value;
}

function bytes(name: string, value: unknown): Buffer {
  if (!types.isUint8Array(value)) throw wrongType(name, "a Buffer or a Uint8Array", value);
  return Buffer.isBuffer(value) ? value : Buffer.from(value.buffer, value.byteOffset, value.byteLength);
}

/** Returns a copy in which bytes are text, and each text has passed through `convert`. */
function jsonObject(value: unknown, convert: (text: string) => string): object {
  const isPlain = Object.prototype.toString.call(value) === "[object Object]";
  if (!isPlain && !types.isMap(value)) throw wrongType("headers", "plain JSON or a Map, with strings or bytes", value);
  const entries = types.isMap(value) ? [...value] : Object.entries(value as object);
  return Object.fromEntries(entries.map(([name, it]) => [json(name, convert), json(it, convert)]));
}

/**
 * A header's value can be any JSON, because other clients can store that, and a handler can pass its message on to
 * another consumer.
 */
function json(given: unknown, convert: (text: string) => string): unknown {
  const value = decoded(given);
  if (typeof value === "string") return convert(value);
  if (value === undefined || value === null || typeof value === "boolean" || Number.isFinite(value)) return value;
  return Array.isArray(value) ? value.map((it) => json(it, convert)) : jsonObject(value, convert);
}
