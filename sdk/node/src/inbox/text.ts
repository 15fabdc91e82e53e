// PostgreSQL refuses NUL and lone surrogates in text and jsonb.

import { isUtf8 } from "node:buffer";

const INVALID = /[\0\p{Surrogate}]/gu; // oxlint-disable-line no-control-regex

/**
 * Returns an id, context or type as it is stored. One with NUL or a lone surrogate is written in hex, so that different
 * values stay different (W13).
 */
export function storedKey(text: string): string {
  return text.search(INVALID) < 0 ? text : `\\x${bytesOf(text).toString("hex")}`;
}

/** Returns bytes as the text that they are, or else in hex, so that different ones stay different. */
export function textOf(bytes: Buffer): string {
  return isUtf8(bytes) ? bytes.toString() : `\\x${bytes.toString("hex")}`;
}

/** Returns null for bytes that a database in UTF-8 would refuse as text. */
export function validText(bytes: Buffer): string | null {
  return isUtf8(bytes) && !bytes.includes(0) ? bytes.toString() : null;
}

export function replaceInvalid(text: string): string {
  return text.replace(INVALID, "\ufffd");
}

export function escapeNonAscii(text: string): string {
  return text.replace(/[^ -~\n]/gu, (it) => `\\u{${it.codePointAt(0)?.toString(16)}}`);
}

/** UTF-8, except that a lone surrogate keeps its three bytes. Buffer.from() would replace it. */
export function bytesOf(text: string): Buffer {
  if (text.search(INVALID) < 0) return Buffer.from(text);
  const parts = text.split(/(\p{Surrogate})/u); // the surrogates are at the odd indexes
  return Buffer.concat(parts.map((part, index) => (index % 2 === 0 ? Buffer.from(part) : surrogateBytes(part))));
}

function surrogateBytes(surrogate: string): Buffer {
  const unit = surrogate.charCodeAt(0);
  return Buffer.from([0xe0 | (unit >> 12), 0x80 | ((unit >> 6) & 0x3f), 0x80 | (unit & 0x3f)]);
}
