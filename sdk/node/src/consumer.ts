import type { Pool } from "pg";
import { decisionOf, kindOf, Postpone, sqlstateOf } from "./errors.js";
import { Runner, type HandlerWithSignal } from "./handler.js";
import { Inbox } from "./inbox.js";
import { checkedMessage, contentOf, identityOf, type Arguments, type Delivery, type Message } from "./message.js";
import { checkCount, checkedPolicy, checkName, type Policy } from "./policy.js";
import { listenForSignals } from "./signals.js";
import { Transaction } from "./transaction.js";
import { Workers } from "./workers.js";

/** `not_taken` is a duplicate, or a message that is stored for later. */
export type Outcome = "processed" | "not_taken" | "retry" | "postponed" | "dead_letter";

const MAX_POLL = 10_000;
const FAILED_TAKE_DELAY_MS = 1000;

export class Consumer {
  readonly #pool: Pool;
  readonly #name: string;
  readonly #policy: Policy;
  readonly #inbox: Inbox;
  readonly #runner: Runner;
  readonly #polled = new WeakSet<Delivery>();
  readonly #workers = new Set<Workers>();

  /** `options.schema` is the inbox's schema, by default `inbox`. */
  constructor(pool: Pool, name: string, handle: HandlerWithSignal, options: Partial<Policy> & { schema?: string } = {}) {
    const { schema = "inbox" } = options;
    checkName("the consumer's name", name);
    checkName("schema", schema);
    this.#pool = pool;
    this.#name = name;
    this.#policy = checkedPolicy(options);
    this.#inbox = new Inbox(pool, schema, name, this.#policy);
    this.#runner = new Runner(handle, this.#policy, (text) => this.#warn(text));
    if (!pool.listeners("error").includes(logLostConnection)) pool.on("error", logLostConnection);
  }

  /** Acknowledge the message if this resolves. If it rejects, repeat it before the next message. */
  async process(delivery: Delivery): Promise<Outcome> {
    const message = checkedMessage(delivery);
    const args = { ...identityOf(message), ...(this.#polled.has(delivery) ? {} : contentOf(message)) };
    let isTaken = false;
    try {
      return await Transaction.run(this.#pool, async (transaction) => {
        isTaken = await this.#inbox.take(transaction, args);
        if (!isTaken) return "not_taken";
        await this.#runner.run(transaction, message, () => this.#inbox.done(transaction));
        return "processed";
      });
    } catch (error) {
      // If the take itself has failed, say after a lock timeout, no handler ran, and no attempt is used.
      if (!isTaken) return this.#logged(args, error, await this.#postpone(args, FAILED_TAKE_DELAY_MS));
      const decision = decisionOf(error);
      return decision instanceof Postpone ? this.#postpone(args, decision.delayMs) : this.#fail(args, error);
    }
  }

  /** Stores the message for work(), without waiting for a handler. Acknowledge it as after process(). */
  async put(delivery: Delivery): Promise<void> {
    const message = checkedMessage(delivery);
    const args = { ...identityOf(message), ...contentOf(message) };
    try {
      if (await this.#inbox.put(args)) for (const workers of this.#workers) workers.wake();
    } catch (error) {
      const isInvalid = /^(22...|42704)$/.test(sqlstateOf(error) ?? ""); // no redelivery can fix it
      if (!isInvalid) throw error;
      await this.#fail(args, error);
    }
  }

  /** Leases due messages for process(), one of each context. More can be due, even if it returns fewer. */
  async poll(maxMessages: number): Promise<Message[]> {
    const messages = await this.#inbox.poll(maxMessages);
    for (const message of messages) this.#polled.add(message);
    return messages;
  }

  /**
   * Processes stored messages until `stop` is aborted, by default at SIGTERM or Ctrl-C. Running handlers then finish.
   * The pool needs a connection for each of the `concurrency` handlers, beside those of process() and put().
   * It survives an outage, but rejects if the inbox is not installed.
   */
  async work(concurrency = 4, stop?: AbortSignal): Promise<void> {
    checkCount("the concurrency", concurrency, MAX_POLL);
    if (stop === undefined) {
      const signals = listenForSignals();
      return this.#work(concurrency, signals.stop).finally(signals.unlisten);
    }
    return this.#work(concurrency, stop);
  }

  async #work(concurrency: number, stop: AbortSignal): Promise<void> {
    const source = {
      leaseMs: this.#policy.leaseMs,
      poll: (maxMessages: number) => this.#pollThroughOutage(maxMessages),
      handle: (message: Message) => this.#workOn(message, stop),
    };
    const workers = new Workers();
    this.#workers.add(workers);
    await workers.run(source, concurrency, stop).finally(() => this.#workers.delete(workers));
  }

  async #pollThroughOutage(maxMessages: number): Promise<Message[]> {
    try {
      return await this.poll(maxMessages);
    } catch (error) {
      const sqlstate = sqlstateOf(error);
      if (sqlstate === "3F000" || sqlstate === "42883") {
        throw new Error(`the inbox is not installed, or is too old: ${error}`, { cause: error });
      }
      this.#warn(`cannot poll: ${error}`);
      return [];
    }
  }

  async #workOn(message: Message, stop: AbortSignal): Promise<void> {
    try {
      if (stop.aborted) await this.#postpone(identityOf(message), 0); // another process need not wait for the lease
      else await this.process(message);
    } catch (error) {
      this.#logged(identityOf(message), error, "it comes back after its lease");
    }
  }

  async #postpone(args: Arguments, delayMs: number): Promise<Outcome> {
    const recorded = await this.#inbox.postpone(args, delayMs);
    return ({ retry: "postponed", dead_letter: "dead_letter", ignored: "not_taken" } as const)[recorded];
  }

  async #fail(args: Arguments, error: unknown): Promise<Outcome> {
    const recorded = await this.#inbox.recordFailure(args, error);
    return this.#logged(args, error, recorded === "ignored" ? "not_taken" : recorded);
  }

  /** Leaves out the error's text, which can quote the payload. inbox_messages.last_error has it. */
  #logged<Result extends string>({ id }: Arguments, error: unknown, result: Result): Result {
    this.#warn(`message ${JSON.stringify(id)} failed with ${kindOf(error)}: ${result}`);
    return result;
  }

  #warn(text: string): void {
    console.warn(`${this.#name}: ${text}`);
  }
}

/** Without a listener, a lost idle connection ends the process. */
function logLostConnection(error: Error): void {
  console.warn(`sequential-inbox: lost a connection: ${error}`);
}
