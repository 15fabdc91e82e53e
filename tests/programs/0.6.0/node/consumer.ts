// A complete consumer with pg, for an inbox in the schema `inbox`. worker.ts shows how to use it.

import type { Pool, PoolClient } from "pg";

const POLL = `
  SELECT id, context, payload, payload_text AS "payloadText", type, "position", message_key AS "messageKey", headers,
    attempts, alone, message_id AS "messageId"
  FROM inbox.inbox_poll($1, $2, lease => $3, max_attempts => $4, backoff => $5, max_per_context => 1)`;
const POLL_MS = 1000;

const DEFAULT_POLICY = {
  maxAttempts: 10,
  backoffMs: 10_000, // doubles with each failure
  leaseMs: 30_000, // a polled message comes back this long after a crash
};
export type Policy = typeof DEFAULT_POLICY;

/** Pass bytes as `payload` or a string as `payloadText`, and read the same one in the handler. */
export interface Message {
  id: string | null;
  context?: string | null;
  payload?: Buffer | null;
  payloadText?: string | null;
  type?: string | null;
  position?: string | null; // pg represents a bigint as a string
  messageKey?: Buffer | null;
  headers?: Record<string, string> | null;
  // A poll sets these.
  attempts?: number;
  alone?: boolean;
  messageId?: string;
}

/** Writes through `db`, and throws to roll back. */
export type Handler = (db: PoolClient, message: Message) => Promise<unknown>;

/** Throw it in a handler to dead-letter the message at once. */
export class Permanent extends Error {
  override name = "Permanent";
}

/** Throw it in a handler to get the message again after the delay. That uses no attempt, and its context waits. */
export class Postpone extends Error {
  readonly delayMs: number;

  constructor(delayMs: number) {
    super(`postponed for ${delayMs} ms`);
    this.delayMs = delayMs;
  }
}

export class Consumer {
  readonly #pool: Pool;
  readonly #name: string;
  readonly #handle: Handler;
  readonly #policy: Policy;

  constructor(pool: Pool, name: string, handle: Handler, policy: Partial<Policy> = {}) {
    // Without a listener, a lost idle connection ends the process.
    this.#pool = pool.on("error", (error) => console.warn(`${name}: lost a connection: ${error}`));
    this.#name = name;
    this.#handle = handle;
    this.#policy = { ...DEFAULT_POLICY, ...policy };
  }

  /** Acknowledge the message if this resolves. If it rejects, repeat it before the next message. */
  async process(message: Message): Promise<void> {
    let isTaken = false;
    try {
      await this.#transaction(async (db) => {
        isTaken = await this.#call<boolean>(db, "inbox_take", message);
        if (!isTaken) return;
        await this.#handle(db, message);
        await db.query("SELECT inbox.inbox_done()");
      });
    } catch (error) {
      if (error instanceof Postpone) await this.#postpone(message, error.delayMs);
      // If the take itself has failed, say after a timeout, no handler ran, and no attempt is used.
      else this.#log(message, error, await (isTaken ? this.#fail(message, error) : this.#postpone(message, 1000)));
    }
  }

  /** Stores the message for work(), without waiting for a handler. Acknowledge it as after process(). */
  async put(message: Message): Promise<void> {
    try {
      await this.#transaction((db) => this.#call(db, "inbox_put", message));
    } catch (error) {
      const isInvalid = /^(22...|42704)$/.test(codeOf(error) ?? ""); // no redelivery can fix it
      if (!isInvalid) throw error;
      this.#log(message, error, await this.#fail(message, error));
    }
  }

  /** Leases due messages for process(), one of each context. More can be due, even if it returns fewer. */
  async poll(maxMessages: number): Promise<Message[]> {
    const { leaseMs, maxAttempts, backoffMs } = this.#policy;
    const values = [this.#name, maxMessages, `${leaseMs} ms`, maxAttempts, `${backoffMs} ms`];
    return (await this.#transaction((db) => db.query<Message>(POLL, values))).rows;
  }

  /**
   * Processes stored messages until `stop` is aborted, by default at SIGTERM or Ctrl-C. Running handlers then finish.
   * The pool needs a connection for each of the `concurrency` handlers, beside those of process() and put().
   */
  async work(concurrency = 4, stop = stopOnSignal()): Promise<void> {
    if (!(concurrency >= 1)) throw new RangeError("the concurrency must be at least 1");
    const running = new Set<Promise<unknown>>();
    while (!stop.aborted) {
      const busy = [...running]; // one that ends during the poll can release a message that the poll misses
      const due = await this.#pollFor(concurrency - busy.length);
      for (const message of due) {
        const job: Promise<unknown> = this.#workOn(message, stop).then(() => running.delete(job));
        running.add(job);
        // A crash now counts against this message, so start no other handler, unless it hangs.
        if (message.alone) await firstOf([job], this.#policy.leaseMs);
      }
      if (due.length === 0) await firstOf(busy, POLL_MS);
    }
    await Promise.all(running);
  }

  async #pollFor(idleWorkers: number): Promise<Message[]> {
    try {
      return idleWorkers > 0 ? await this.poll(idleWorkers) : [];
    } catch (error) {
      console.warn(`${this.#name}: cannot poll: ${error}`);
      return [];
    }
  }

  async #workOn(message: Message, stop: AbortSignal): Promise<void> {
    try {
      if (stop.aborted) await this.#postpone(message, 0); // another process need not wait for the lease
      else await this.process(message);
    } catch (error) {
      this.#log(message, error, "it comes back after its lease");
    }
  }

  #postpone(message: Message, delayMs: number): Promise<string> {
    return this.#transaction((db) => this.#call(db, "inbox_postpone", message, { delay: `${delayMs} ms` }));
  }

  #fail(message: Message, error: unknown): Promise<string> {
    const record = (text: string): Promise<string> =>
      this.#transaction((db) => this.#call(db, "inbox_record_failure", message, {
        error: text,
        sqlstate: codeOf(error),
        max_attempts: error instanceof Permanent ? 1 : this.#policy.maxAttempts,
        backoff: `${this.#policy.backoffMs} ms`,
      }));
    return record(String(error)).catch((refusal) => {
      if (codeOf(refusal) !== "22P05") throw refusal;
      return record(ascii(String(error))); // the database is not in UTF-8
    });
  }

  /** Leaves out the error's text, which can quote the payload. inbox_messages.last_error has it. */
  #log(message: Message, error: unknown, result: string): void {
    const kind = codeOf(error) ?? (error instanceof Error ? error.name : typeof error);
    console.warn(`${this.#name}: message ${JSON.stringify(message.id)} failed with ${kind}: ${result}`);
  }

  async #transaction<T>(work: (db: PoolClient) => Promise<T>): Promise<T> {
    let isUseless = false;
    const discard = (): boolean => (isUseless = true);
    const db = (await this.#pool.connect()).on("error", discard);
    try {
      await db.query("BEGIN");
      const result = await work(db);
      await db.query("COMMIT");
      return result;
    } catch (error) {
      if (codeOf(error) === "25006") discard(); // a demoted primary: only a new connection finds its successor
      await db.query("ROLLBACK").catch(discard);
      throw error;
    } finally {
      db.off("error", discard).release(isUseless);
    }
  }

  async #call<T>(db: PoolClient, name: string, it: Message, options: object = {}): Promise<T> {
    const values = {
      ...clean({ consumer: this.#name, id: it.id, context: it.context, type: it.type, position: it.position, ...options }),
      ...(it.messageId ? {} : content(it)), // the inbox has it if polled
    };
    const placeholders = Object.keys(values).map((key, index) => `"${key}" => $${index + 1}`);
    return (await db.query(`SELECT inbox.${name}(${placeholders.join(", ")}) AS result`, Object.values(values))).rows[0].result;
  }
}

function content(it: Message): object {
  const payload = it.payloadText ?? it.payload;
  const isText = typeof payload === "string" && !payload.includes("\0");
  return {
    [isText ? "payload_text" : "payload"]: typeof payload === "string" && !isText ? Buffer.from(payload) : payload,
    message_key: it.messageKey,
    headers: it.headers && clean(it.headers),
  };
}

/** Replaces NUL and lone surrogates, which PostgreSQL rejects in text and jsonb. */
function clean(fields: object): object {
  const text = (it: unknown): unknown => (typeof it === "string" ? Buffer.from(it).toString().replaceAll("\0", "\ufffd") : it);
  return Object.fromEntries(Object.entries(fields).map((entry) => entry.map(text)));
}

const ascii = (text: string): string => text.replace(/[^ -~\n]/gu, (it) => `\\u{${it.codePointAt(0)?.toString(16)}}`);

const codeOf = (error: unknown): string | undefined => (error as { code?: string } | undefined)?.code;

function firstOf(jobs: Promise<unknown>[], timeoutMs: number): Promise<unknown> {
  let timer: NodeJS.Timeout;
  const timeout = new Promise((resolve) => (timer = setTimeout(resolve, timeoutMs)));
  return Promise.race([...jobs, timeout]).finally(() => clearTimeout(timer));
}

/** Returns a signal that SIGTERM and Ctrl-C abort. Several consumers, and your broker's loop, can share it. */
export function stopOnSignal(): AbortSignal {
  const stop = new AbortController();
  const onSignal = (): void => {
    stop.abort();
    console.warn("stopping");
  };
  process.once("SIGTERM", onSignal).once("SIGINT", onSignal);
  return stop.signal;
}
