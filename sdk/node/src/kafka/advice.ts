// Says what to do about a database error that a wrong set-up causes. The advice is our own, because the server's text
// can quote a payload.

import { notedRecord, sqlstateOf } from "../inbox/errors.js";

/** The clients for the other languages have the same list. */
const ADVICE: [sqlstates: string[], advice: string][] = [
  [["22023"], "check whether the message's type, by default its topic, belongs to another sequence"],
  [["3F000", "42883", "42P01"], "install or upgrade the inbox, or correct its schema"],
  [["42501"], "call inbox_grant(role, 'consumer'), and check CONNECT and row-level security"],
  [["55000"], "see the hint in the server's log"],
  [["25006"], "connect to a primary that accepts writes"],
  [["28000", "28P01", "3D000"], "check the database's name, the role and its password"],
];

/** Returns the error with which the loop ends if a record has a context, but its consumer has no sequence. */
export function missingSequence(consumer: string, refusal: unknown): Error {
  const problem = `the record ${notedRecord(refusal)} has a context, but the consumer ${JSON.stringify(consumer)} has no sequence`;
  const advice = "declare the consumer's sequence, or drop the context in identify";
  return Object.assign(new Error(`${problem}: ${advice}`), { code: sqlstateOf(refusal) });
}

/** Returns the end of a line for the log, which can be empty. */
export function adviceFor(error: unknown): string {
  const found = ADVICE.find(([sqlstates]) => sqlstates.includes(sqlstateOf(error) ?? ""));
  return found ? `: ${found[1]}` : "";
}
