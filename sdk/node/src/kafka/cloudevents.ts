// The entry point sequential-inbox/cloudevents. It reads CloudEvents 1.0 from Kafka's records, in binary mode and in
// structured mode with the JSON format.
//
// Each refusal is a SyntaxError, so that the Kafka loop makes a dead letter of the record. Its text quotes no data.

import { isUtf8 } from "node:buffer";
import type { Message } from "../inbox/message.js";
import { bytesOf } from "../inbox/text.js";
import { membersOf } from "./json.js";

export interface Event {
  /** Has the event's other attributes and its extensions too. All values are text. */
  attributes: Record<string, string> & Record<(typeof REQUIRED)[number], string>;
  /** The bytes of the data in either mode, or null if the event has none. */
  data: Buffer | null;
}

const REQUIRED = ["specversion", "source", "id", "type"] as const;
const HEADER_PREFIX = "ce_";
const JSON_FORMAT = "application/cloudevents+json";
const BASE64 = /^[A-Za-z0-9+/]*={0,2}$/;

/** For the option `identify` of consume(). The id is the event's source and id, and the type is the event's. */
export function identify(message: Message): Message {
  const { source, id, type } = read(message).attributes;
  return { ...message, id: `${source.replaceAll(" ", "%20")} ${id}`, type };
}

/** Returns the event that a message carries. Throws a SyntaxError if it has none. */
export function read({ headers: given, payload, payloadText }: Message): Event {
  const headers = new Map<string, string>();
  for (const [name, value] of Object.entries(given ?? {})) {
    if (typeof value === "string") headers.set(name.toLowerCase(), value);
  }
  const bytes = payload ?? (typeof payloadText === "string" ? bytesOf(payloadText) : null);
  const format = mediaTypeOf(headers.get("content-type") ?? "");
  if (format === JSON_FORMAT) return readStructured(bytes);
  if (format.startsWith("application/cloudevents")) throw refusal(`the only supported event format is ${JSON_FORMAT}`);
  return readBinary(headers, bytes);
}

function readBinary(headers: Map<string, string>, data: Buffer | null): Event {
  if (!headers.has("ce_specversion")) throw refusal(`it has neither the header ce_specversion nor the content-type ${JSON_FORMAT}`);
  const attributes = new Map<string, string>();
  for (const [name, value] of headers) {
    if (name.startsWith(HEADER_PREFIX)) attributes.set(name.slice(HEADER_PREFIX.length), value);
  }
  const contentType = headers.get("content-type");
  if (contentType !== undefined) attributes.set("datacontenttype", contentType);
  return { attributes: checkedAttributes(attributes, `the header ${HEADER_PREFIX}`), data };
}

function readStructured(payload: Buffer | null): Event {
  const members = payload && isUtf8(payload) ? membersOf(payload.toString()) : undefined;
  if (!members) throw refusal("its payload is no JSON object");
  const attributes = new Map<string, string>();
  for (const [name, json] of members) {
    if (name === "data" || name === "data_base64" || json === "null") continue;
    if (isString(json)) attributes.set(name, JSON.parse(json));
    else if (REQUIRED.some((it) => it === name)) throw refusal(`the attribute ${name} must be a string`);
    else if (/^[[{]/.test(json)) throw refusal(`the attribute ${name} must be a string, a number or a boolean`);
    else attributes.set(name, json);
  }
  return { attributes: checkedAttributes(attributes, "the attribute "), data: dataOf(members, attributes.get("datacontenttype")) };
}

/** Some serializers write null for the member that an event does not have. */
function dataOf(members: Map<string, string>, contentType = "application/json"): Buffer | null {
  const data = members.get("data");
  const base64 = members.get("data_base64") ?? "null";
  if (base64 !== "null") {
    if (data !== undefined && data !== "null") throw refusal("it has both data and data_base64");
    return decodeBase64(base64);
  }
  if (data === undefined) return null;
  if (/[/+]json$/.test(mediaTypeOf(contentType))) return Buffer.from(data);
  if (data === "null") return null;
  if (!isString(data)) throw refusal("its data must be a string, because its datacontenttype is not JSON");
  return bytesOf(JSON.parse(data));
}

/** Buffer.from() would skip each character that does not belong. */
function decodeBase64(json: string): Buffer {
  const text: unknown = JSON.parse(json);
  if (typeof text !== "string" || text.length % 4 !== 0 || !BASE64.test(text)) throw refusal("its data_base64 is not Base64");
  return Buffer.from(text, "base64");
}

/** An error names an attribute with `prefix` in front, as the record's mode has it. */
function checkedAttributes(attributes: Map<string, string>, prefix: string): Event["attributes"] {
  const missing = REQUIRED.find((it) => !attributes.get(it));
  if (missing) throw refusal(`${prefix}${missing} is missing or empty`);
  if (attributes.get("specversion") !== "1.0") throw refusal(`${prefix}specversion must be 1.0`);
  return Object.fromEntries(attributes) as Event["attributes"];
}

const isString = (json: string): boolean => json.startsWith('"');

const mediaTypeOf = (contentType: string): string => contentType.replace(/;[^]*/, "").trim().toLowerCase();

const refusal = (reason: string): SyntaxError => new SyntaxError(`the record is no valid CloudEvent: ${reason}`);
