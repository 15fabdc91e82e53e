// Recognizes the statements that begin or end a transaction, before they reach the server.

export interface Control {
  /**
   * SET is SET TRANSACTION with an isolation level. OTHER would begin or end a transaction in a way that no savepoint
   * can replace, such as PREPARE TRANSACTION, or COMMIT among other statements.
   */
  command: "BEGIN" | "SET" | "COMMIT" | "ROLLBACK" | "OTHER";
  isolation?: string | undefined;
  isReadOnly?: boolean;
}

const COMMENT_OR_QUOTED = /--.*|\/\*[^]*?\*\/|\be'[^'\\]*(?:(?:\\[^]|'')[^'\\]*)*'|'[^']*'|"[^"]*"|(?<![\w$])(\$\w*\$)[^]*?\1/g;
const FUNCTION_BODY = /\bbegin atomic\b.*?; ?end\b/g;
const ANY_CONTROL = /^(begin|start|commit|end|abort|rollback(?!( work| transaction)? to\b)|prepare transaction$)\b/;

export function controlOf(sql: string): Control | undefined {
  if (!/begin|commit|end|abort|rollback|transaction/i.test(sql)) return undefined; // most queries need no parsing
  const statements = statementsOf(sql);
  const only = statements.length === 1 ? String(statements[0]) : "";
  const isolation = /isolation level (serializable|\w+ \w+)/.exec(only)?.[1];
  const isReadOnly = only.includes("read only");
  if (/^(begin|start transaction)\b/.test(only)) return { command: "BEGIN", isolation, isReadOnly };
  if (only.startsWith("set transaction ") && isolation) return { command: "SET", isolation, isReadOnly };
  if (/^(commit|end)( work| transaction)?$/.test(only)) return { command: "COMMIT" };
  if (/^(rollback|abort)( work| transaction)?$/.test(only)) return { command: "ROLLBACK" };
  return statements.some((it) => ANY_CONTROL.test(it)) ? { command: "OTHER" } : undefined;
}

/**
 * Returns the statements of a text in lower case, with single spaces, and without comments, strings and quoted names.
 */
function statementsOf(sql: string): string[] {
  const bare = sql.toLowerCase().replace(COMMENT_OR_QUOTED, " ").replace(/\s+/g, " ").replace(FUNCTION_BODY, "");
  return bare.split(";").map((it) => it.trim()).filter((it) => it !== "");
}
