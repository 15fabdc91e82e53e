import type { PoolClient } from "pg";

type Callback = (error: Error) => void;

/** A query object that talks to the server itself, such as those of pg-cursor and pg-copy-streams. */
interface Submittable {
  submit: unknown;
  callback?: Callback | undefined;
  handleError(error: Error, connection: unknown): void;
  on?(event: "error", listener: Callback): unknown;
  /** Of pg-cursor. */
  state?: string;
  /** Of pg-query-stream. */
  cursor?: Submittable;
}

/** Lends a connection to one handler. A branch that outlives the handler would write outside its transaction. */
export class Loan {
  /** Inherits from the real client, so that ORMs recognize it. */
  readonly db: PoolClient;
  readonly #client: PoolClient;
  readonly #submitted: Submittable[] = [];
  #isRevoked = false;
  #refusal: Error | undefined;

  constructor(client: PoolClient) {
    this.#client = client;
    this.db = Object.assign(Object.create(client), {
      query: (...args: unknown[]) => this.#query(args),
      end: (...args: unknown[]) => (this.#isRevoked ? this.#refuse(args) : Reflect.apply(client.end, client, args)),
      release: () => {}, // Kysely calls it after each query, but the transaction goes on
    });
  }

  /** Queries that pg has already queued still run, before the transaction's next statement. */
  revoke(): void {
    this.#isRevoked = true;
    // Closing the connection fails the open ones, and an error without a listener ends the process.
    for (const it of this.#submitted) it.on?.("error", () => {});
  }

  /** While a cursor or a COPY is open, all later statements wait, including ROLLBACK. */
  get mayBlock(): boolean {
    return this.#submitted.length > 0;
  }

  checkCursors(): void {
    const states = this.#submitted.map((it) => (it.cursor ?? it).state);
    if (states.some((it) => it === "initialized" || it === "submitted" || it === "idle" || it === "busy")) {
      throw new Error("the handler has left a cursor open");
    }
  }

  /** Throws if a query was refused, because a COMMIT would then keep only a part of the handler's writes. */
  checkComplete(): void {
    if (this.#refusal) throw this.#refusal;
  }

  #query(args: unknown[]): unknown {
    if (this.#isRevoked) return this.#refuse(args);
    if (isSubmittable(args[0])) this.#submitted.push(args[0]);
    return Reflect.apply(this.#client.query, this.#client, args);
  }

  /** Reports the error where pg would: to the query object, to the callback, or in a promise. */
  #refuse(args: unknown[]): unknown {
    const error = new Error("the handler has ended, so its connection cannot be used: await all of its queries");
    this.#refusal ??= error;
    const [query] = args;
    const candidates = [...args, (query as { callback?: unknown } | undefined)?.callback];
    const callback = candidates.find((it): it is Callback => typeof it === "function");
    if (isSubmittable(query)) {
      query.callback ??= callback;
      process.nextTick(() => query.handleError(error, undefined));
      return query;
    }
    return callback ? process.nextTick(callback, error) : Promise.reject(error);
  }
}

function isSubmittable(query: unknown): query is Submittable {
  return typeof (query as Partial<Submittable> | undefined)?.submit === "function";
}
