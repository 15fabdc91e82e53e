// Only this file uses undocumented members of query objects that talk to the server themselves, such as those of
// pg-cursor, pg-query-stream and pg-copy-streams.

import type { QueryResult } from "pg";

export type Callback = (error: Error | null, result?: QueryResult) => void;

export interface Submittable {
  submit: unknown;
  callback?: Callback | undefined;
  handleError(error: Error, connection: unknown): void;
  on?(event: "error", listener: Callback): unknown;
  /** Only pg-cursor has a state. */
  state?: string;
  /** pg-query-stream wraps a cursor. */
  cursor?: Submittable;
}

const stateOf = (query: Submittable): string | undefined => (query.cursor ?? query).state;

export function isSubmittable(query: unknown): query is Submittable {
  return typeof (query as Partial<Submittable> | undefined)?.submit === "function";
}

/** Refuses a cursor whose state we cannot read, before it is sent. Only the handler knows which libraries it uses. */
export function checkCursor(query: Submittable): void {
  if (/^(Cursor|QueryStream)$/.test(query.constructor?.name) && stateOf(query) === undefined) {
    throw new Error("the cursor lacks state: run `npm install pg-cursor@2.22`, the version that we test");
  }
}

export const isOpenCursor = (query: Submittable): boolean => /^(initialized|submitted|idle|busy)$/.test(stateOf(query) ?? "");

/** Reports an error to a query that is not sent, as pg does. */
export function failQuery(query: Submittable, error: Error, callback: Callback | undefined): void {
  query.callback ??= callback;
  process.nextTick(() => query.handleError(error, undefined));
}
