// Our own queries return only text, which we convert ourselves. The pool's type parsers are the application's, and with
// its option `binary`, pg garbles the values of most other types.

import type { CustomTypesConfig } from "pg";

export const ownParsers: CustomTypesConfig = { getTypeParser: () => String };

/** Reads a boolean that was cast to text. */
export const isTrue = (text: string | undefined): boolean => text === "true";

/** Reads an array of booleans that was cast to text. */
export const booleansOf = (text: string): boolean[] => text.slice(1, -1).split(",").map((it) => it === "t");
