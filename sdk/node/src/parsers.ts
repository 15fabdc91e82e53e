// The type parsers of our own queries. Those of the pool are the application's: if they left a boolean as text, "f"
// would count as true, and every duplicate would run.

import { types, type CustomTypesConfig } from "pg";

const BOOLEAN_ARRAY = 1000;

const PARSERS = new Map<number, (text: string) => unknown>([
  [types.builtins.BOOL, (text) => text === "t"],
  [BOOLEAN_ARRAY, (text) => text.slice(1, -1).split(",").map((it) => it === "t")],
  [types.builtins.BYTEA, parseBytes],
  [types.builtins.INT4, Number],
  [types.builtins.JSONB, JSON.parse],
]);

export const ownParsers: CustomTypesConfig = {
  getTypeParser: (oid, format) => (format === "binary" ? types.getTypeParser(oid, format) : (PARSERS.get(oid) ?? String)),
};

/** The setting bytea_output selects one of two formats. */
function parseBytes(text: string): Buffer {
  if (text.startsWith("\\x")) return Buffer.from(text.slice(2), "hex");
  const unescape = (_: string, code: string): string => (code === "\\" ? code : String.fromCharCode(parseInt(code, 8)));
  return Buffer.from(text.replace(/\\(\\|[0-7]{3})/g, unescape), "latin1");
}
