// The SQL calls of one consumer.

import { escapeIdentifier, type Pool } from "pg";
import { decisionOf, describe, Permanent, sqlstateOf } from "./errors.js";
import type { Arguments, Message } from "./message.js";
import type { Policy } from "./policy.js";
import { escapeNonAscii, replaceInvalid, storedKey } from "./text.js";
import { interval } from "./time.js";
import { Transaction } from "./transaction.js";

type Recorded = "retry" | "dead_letter" | "ignored";

export class Inbox {
  readonly #pool: Pool;
  readonly #schema: string;
  readonly #consumer: string;
  readonly #policy: Policy;

  constructor(pool: Pool, schema: string, consumer: string, policy: Policy) {
    this.#pool = pool;
    this.#schema = escapeIdentifier(schema);
    this.#consumer = storedKey(consumer);
    this.#policy = policy;
  }

  take(transaction: Transaction, message: Arguments): Promise<boolean> {
    return this.#call(transaction, "inbox_take", message);
  }

  async done(transaction: Transaction): Promise<void> {
    await transaction.query(`SELECT ${this.#schema}.inbox_done()`);
  }

  put(message: Arguments): Promise<boolean> {
    return this.#commit("inbox_put", message);
  }

  poll(maxMessages: number): Promise<Message[]> {
    const { leaseMs, maxAttempts, backoffMs } = this.#policy;
    const sql = `
      SELECT id, context, payload, payload_text AS "payloadText", type, "position", message_key AS "messageKey",
        headers, attempts, alone, message_id AS "messageId"
      FROM ${this.#schema}.inbox_poll($1, $2, lease => $3, max_attempts => $4, backoff => $5, max_per_context => 1)`;
    const values = [this.#consumer, maxMessages, interval(leaseMs), maxAttempts, interval(backoffMs)];
    return Transaction.run(this.#pool, (transaction) => transaction.query<Message>(sql, values));
  }

  postpone(message: Arguments, delayMs: number): Promise<Recorded> {
    return this.#commit("inbox_postpone", { ...message, delay: interval(delayMs) });
  }

  async recordFailure(message: Arguments, error: unknown): Promise<Recorded> {
    const isPermanent = decisionOf(error) instanceof Permanent;
    const record = (text: string): Promise<Recorded> =>
      this.#commit("inbox_record_failure", {
        ...message,
        error: text,
        sqlstate: isPermanent ? null : sqlstateOf(error), // a conflict would be retried
        max_attempts: isPermanent ? 1 : this.#policy.maxAttempts,
        backoff: interval(this.#policy.backoffMs),
      });
    const text = replaceInvalid(describe(error));
    try {
      return await record(text);
    } catch (refusal) {
      if (sqlstateOf(refusal) !== "22P05") throw refusal;
      return record(escapeNonAscii(text)); // the database is not in UTF-8
    }
  }

  #commit<T>(name: string, args: Arguments): Promise<T> {
    return Transaction.run(this.#pool, (transaction) => this.#call(transaction, name, args));
  }

  async #call<T>(transaction: Transaction, name: string, args: Arguments): Promise<T> {
    const all = { consumer: this.#consumer, ...args };
    const placeholders = Object.keys(all).map((key, index) => `"${key}" => $${index + 1}`);
    const sql = `SELECT ${this.#schema}.${name}(${placeholders.join(", ")}) AS result`;
    const [row] = await transaction.query(sql, Object.values(all));
    return row?.result;
  }
}
