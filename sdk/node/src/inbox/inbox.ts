// The SQL calls of one consumer.

import { escapeIdentifier, escapeLiteral, type QueryResultRow } from "pg";
import { DEADLINE_MS, Patience } from "./deadlines.js";
import { decisionOf, Permanent } from "./decisions.js";
import { describe, sqlstateOf } from "./errors.js";
import type { Arguments, Message } from "./message.js";
import { booleansOf, isTrue } from "./parsers.js";
import { handOut } from "./payloads.js";
import { escapeNonAscii, replaceInvalid, storedKey, validText } from "./text.js";
import { interval, now } from "./time.js";
import { isLoss, isOutage, noteOutdatedLibrary, Transaction, type Database, type Modes } from "./transaction.js";
import { runWithin, type Within } from "./within.js";

/** The options of a consumer that its calls pass to the inbox. */
interface Settings {
  readonly name: string;
  readonly schema: string;
  readonly maxAttempts: number;
  readonly backoffMs: number;
  readonly leaseMs: number;
}

type Recorded = "retry" | "dead_letter" | "ignored";
type PolledRow = Record<"attempts" | "alone" | "messageId", string>
  & Record<"id" | "context" | "payload" | "payloadText" | "type" | "position" | "messageKey" | "headers", string | null>;

/** A record's header `kafka_record`, and its timestamp in milliseconds since 1970. */
export interface Position {
  readonly record: string;
  readonly timestamp: string;
}

/** The consumer may have forgotten the id of a record with a lower offset and an earlier timestamp than these. */
export interface Limits {
  readonly checkBelow: bigint;
  readonly checkBefore: bigint;
}

const PUT_REPEATS = 20;
const PUT_REPEAT_MS = 30_000;
/** A put that finds the database read-only is repeated less often, because new connections may be read-only too. */
const READ_ONLY_REPEATS = 4;
/**
 * Failures are recorded at READ COMMITTED. If the role's default is SERIALIZABLE, recording a conflict could fail with
 * another conflict.
 */
const RECORDING: Modes = { isolation: "read committed" };

/**
 * Limits the waits of a batch (W36). The lock_timeout ends a deadlock between two batches that update the same rows.
 * The idle timeout frees a handler that waits, on a second connection, for a lock of its own batch. The first row has
 * the earlier lock_timeout, which done() restores.
 */
export const BATCH_LIMITS = `
  SHOW lock_timeout; SET LOCAL lock_timeout = 20;
  SELECT set_config('idle_in_transaction_session_timeout', '2s', true)
  WHERE current_setting('idle_in_transaction_session_timeout')::interval NOT BETWEEN '1 ms' AND '2 s'`;

/** The name of each argument of inbox_take() in inbox_take_batch(). */
const ARRAYS = {
  id: "ids",
  context: "contexts",
  type: "types",
  position: "positions",
  payload: "payloads",
  message_key: "message_keys",
  headers: "headers",
};

export class Inbox {
  readonly #database: Database;
  readonly #settings: Settings;
  readonly #polls = new Patience();
  readonly #calls = new Patience();
  readonly #storedName: string;
  readonly #quotedSchema: string;

  constructor(database: Database, settings: Settings) {
    this.#database = database;
    this.#settings = settings;
    this.#storedName = storedKey(settings.name);
    this.#quotedSchema = escapeIdentifier(settings.schema);
  }

  connect(): Promise<Transaction> {
    return Transaction.connect(this.#database);
  }

  async take(transaction: Transaction, message: Arguments): Promise<boolean> {
    return isTrue(await this.#call(transaction, "inbox_take", message));
  }

  /** The messages must all come from the broker, with their content, or all from a poll, without it. */
  async takeBatch(transaction: Transaction, messages: Arguments[]): Promise<boolean[]> {
    const given = Object.entries(ARRAYS).filter(([name]) => messages.some((it) => name in it));
    const arrays = given.map(([name, plural]) => [plural, messages.map((it) => it[name])]);
    return booleansOf(await this.#call(transaction, "inbox_take_batch", Object.fromEntries(arrays)));
  }

  async done(transaction: Transaction, lockTimeout?: string): Promise<void> {
    const restore = lockTimeout === undefined ? "" : `SET LOCAL lock_timeout = ${escapeLiteral(lockTimeout)}; `;
    await transaction.query(`${restore}SELECT ${this.#qualified("inbox_done")}()`);
  }

  /**
   * Returns false for a duplicate. A put is idempotent, so it is repeated if the pool's connection turns out to be dead,
   * silent or demoted (W29).
   */
  async put(message: Arguments): Promise<boolean> {
    const end = now() + PUT_REPEAT_MS;
    for (let repeats = 0, refusals = 0; ; repeats++) {
      const transaction = await this.connect();
      try {
        return isTrue(await transaction.run(() => this.#call(transaction, "inbox_put", message)));
      } catch (error) {
        if (sqlstateOf(error) === "25006") refusals++;
        if (!isLoss(error) || repeats === PUT_REPEATS || refusals > READ_ONLY_REPEATS || now() >= end) throw error;
      }
    }
  }

  async putWithin(within: Within, message: Arguments): Promise<void> {
    try {
      await runWithin(within, this.#textOf("inbox_put", message), this.#valuesOf(message));
    } catch (error) {
      // If the caller is a handler, an outdated library must not count as the failure of its message.
      noteOutdatedLibrary(error);
      throw error;
    }
  }

  /** Returns for each record how many readers have started at it, and the limits of its partition. */
  async startReading(group: string, reader: string, firsts: Position[]): Promise<{ starts: number; limits: Limits }[]> {
    const columns = "starts::text, check_below::text, check_before::text";
    const rows = await this.#callForLoop(columns, "inbox_start_reading", { group_id: storedKey(group), reader, ...arraysOf(firsts) });
    return rows.map((it) => ({ starts: Number(it.starts), limits: { checkBelow: BigInt(it.check_below), checkBefore: BigInt(it.check_before) } }));
  }

  /** Returns the text of the error for the first record that the consumer has read before, and forgotten. */
  async checkReplay(old: (Position & { message: Message })[]): Promise<string | undefined> {
    const [ids, contexts, types] = (["id", "context", "type"] as const).map((field) => old.map((it) => it.message[field]));
    const [row] = await this.#callForLoop("result", "inbox_check_replay", { ...arraysOf(old), ids, contexts, types });
    return row?.result ?? undefined;
  }

  async noteOffsets(nextRecords: string[]): Promise<void> {
    await this.#callForLoop("", "inbox_note_offsets", { next_records: nextRecords });
  }

  /**
   * If a payload is text, the query returns only `payload_text`. Its bytes would be sent in hexadecimal, which would
   * triple the traffic. The query encodes bytes itself, because the application can change bytea_output and pg's parser.
   */
  async poll(maxMessages: number, maxPerContext: number): Promise<Message[]> {
    const { leaseMs, maxAttempts, backoffMs } = this.#settings;
    const sql = `
      SELECT id, context, encode(nullif(payload, convert_to(payload_text, 'UTF8')), 'hex') AS payload,
        payload_text AS "payloadText", type, "position"::text, encode(message_key, 'hex') AS "messageKey", headers::text,
        attempts::text, alone::text, message_id::text AS "messageId"
      FROM ${this.#qualified("inbox_poll")}($1, $2, lease => $3, max_attempts => $4, backoff => $5, max_per_context => $6)`;
    const values = [this.#storedName, maxMessages, interval(leaseMs), maxAttempts, interval(backoffMs), maxPerContext];
    const transaction = await this.connect();
    const poll = (ms: number): Promise<PolledRow[]> => transaction.query<PolledRow>(sql, values, ms);
    const rows = await transaction.run(() => this.#polls.within(leaseMs, poll), { isLocal: true });
    return rows.map(messageOf);
  }

  postpone(message: Arguments, delayMs: number): Promise<Recorded> {
    return this.#record("inbox_postpone", { ...message, delay: interval(delayMs) });
  }

  /**
   * Ends the lease of a polled message, and of the later messages of its context that were polled with it. It waits
   * only briefly for the lock, because another process may be running the message (W26).
   */
  async giveBack(message: Arguments): Promise<Recorded> {
    const transaction = await this.connect();
    const postpone = (): Promise<Recorded> => this.#callWithin(transaction, "inbox_postpone", { ...message, delay: interval(0) }, DEADLINE_MS);
    return transaction.run(postpone, { ...RECORDING, isLocal: true, setUp: "SET LOCAL lock_timeout = 250" });
  }

  /** If the handler's connection was lost, `lost` is the reason, which is stored with the error. */
  async recordFailure(message: Arguments, error: unknown, lost: Error | undefined): Promise<Recorded> {
    const isPermanent = decisionOf(error) instanceof Permanent;
    const record = (text: string): Promise<Recorded> =>
      this.#record("inbox_record_failure", {
        ...message,
        error: text,
        // With the SQLSTATE of a conflict, the inbox would retry the message instead of dead-lettering it.
        sqlstate: isPermanent ? null : sqlstateOf(error),
        max_attempts: isPermanent ? 1 : this.#settings.maxAttempts,
        backoff: interval(this.#settings.backoffMs),
      });
    const text = replaceInvalid(describe(error, lost));
    try {
      return await record(text);
    } catch (refusal) {
      if (sqlstateOf(refusal) !== "22P05") throw refusal;
      return record(escapeNonAscii(text)); // the database is not in UTF-8
    }
  }

  async #record(name: string, args: Arguments): Promise<Recorded> {
    const transaction = await this.connect();
    return transaction.run(() => this.#call<Recorded>(transaction, name, args), RECORDING);
  }

  /** No standby needs a start or a note, so the COMMIT waits for none. */
  async #callForLoop(columns: string, name: string, args: Arguments): Promise<QueryResultRow[]> {
    const transaction = await this.connect();
    const sql = `SELECT ${columns} FROM ${this.#callOf(name, args)} AS result`;
    const query = (ms: number): Promise<QueryResultRow[]> => transaction.query(sql, this.#valuesOf(args), ms);
    return transaction.run(() => this.#calls.within(this.#settings.leaseMs, query), { ...RECORDING, isLocal: true });
  }

  /** Calls a function of the inbox that can wait for another handler's lock, and therefore has the long deadline. */
  #call<T extends string>(transaction: Transaction, name: string, args: Arguments): Promise<T> {
    return this.#calls.within(this.#settings.leaseMs, (ms) => this.#callWithin<T>(transaction, name, args, ms));
  }

  async #callWithin<T extends string>(transaction: Transaction, name: string, args: Arguments, deadlineMs: number): Promise<T> {
    const [row] = await transaction.query(this.#textOf(name, args), this.#valuesOf(args), deadlineMs);
    return row?.result;
  }

  #textOf(name: string, args: Arguments): string {
    return `SELECT ${this.#callOf(name, args)}::text AS result`;
  }

  #callOf(name: string, args: Arguments): string {
    const placeholders = ["consumer", ...Object.keys(args)].map((key, index) => `"${key}" => $${index + 1}`);
    return `${this.#qualified(name)}(${placeholders.join(", ")})`;
  }

  #valuesOf(args: Arguments): unknown[] {
    return [this.#storedName, ...Object.values(args).map((it) => it ?? null)]; // Knex refuses undefined
  }

  #qualified(name: string): string {
    return `${this.#quotedSchema}.${name}`;
  }
}

/** Returns the error with which the workers or the Kafka loop must end, if no repeat of their own call can help. */
export function setUpError(error: unknown, action: "poll" | "use"): Error | undefined {
  const sqlstate = isOutage(error) ? undefined : sqlstateOf(error); // a refused login has 42501 too
  if (sqlstate === "3F000" || sqlstate === "42883") return new Error(`the inbox is not installed, or is too old: ${error}`, { cause: error });
  return sqlstate === "42501" ? new Error(`the role may not ${action} the inbox: ${error}`, { cause: error }) : undefined;
}

function arraysOf(positions: Position[]): Arguments {
  return { records: positions.map((it) => it.record), timestamps: positions.map((it) => it.timestamp) };
}

function messageOf(row: PolledRow): Message {
  const bytes = (hex: string | null): Buffer | null => (hex === null ? null : Buffer.from(hex, "hex"));
  const message: Message = {
    ...row,
    payload: bytes(row.payload),
    messageKey: bytes(row.messageKey),
    headers: JSON.parse(row.headers ?? "null"),
    attempts: Number(row.attempts),
    alone: isTrue(row.alone),
  };
  if (typeof message.payloadText === "string") message.payload ??= Buffer.from(message.payloadText);
  else if (message.payload) message.payloadText = validText(message.payload); // the database's encoding may lack a character
  return handOut(message);
}
