// Splits a JSON object into the texts of its members. JSON.parse() alone would round their numbers.

const STRING_OR_PUNCTUATION = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\]:,]/g;

/** Returns the text of each member's value, or nothing if `json` is no valid object. Of two with one name, the last counts. */
export function membersOf(json: string): Map<string, string> | undefined {
  if (!isObject(json)) return undefined;
  const members = new Map<string, string>();
  let depth = 0;
  let name: string | undefined;
  let valueStart = 0;
  for (const { 0: token, index } of json.matchAll(STRING_OR_PUNCTUATION)) {
    if (depth === 1 && name === undefined) {
      if (token.startsWith('"')) name = JSON.parse(token);
    } else if (depth === 1 && name !== undefined) {
      if (token === ":") valueStart = index + 1;
      if (token === "," || token === "}") {
        members.set(name, json.slice(valueStart, index).trim());
        name = undefined;
      }
    }
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
  }
  return members;
}

function isObject(json: string): boolean {
  try {
    JSON.parse(json);
  } catch {
    return false; // the error is not passed on, because it quotes the text
  }
  return json.trimStart().startsWith("{");
}
