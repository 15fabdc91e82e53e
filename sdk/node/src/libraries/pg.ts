// Only this file uses members of pg that its manual leaves out, and it checks that they exist. Each serves a protection.
// A client of pg-native has no `connection`, and goes without the protections that need one.

import { Client, Connection, type DatabaseError, type Pool, type PoolClient, type PoolConfig } from "pg";

type PrivatePool = Pool & { Client?: typeof Client; _clients?: PrivateClient[] };
type PrivateClient = PoolClient & {
  _connecting?: boolean;
  connectionParameters?: PoolConfig;
  processID?: number;
  readyForQuery?: boolean;
  secretKey?: number;
};
type PrivateConnection = Connection & {
  connect(portOrPath: number | string, host?: string): void;
  cancel(processID: number | undefined, secretKey: number | undefined): void;
};

const CLIENT_MEMBERS = ["_connecting", "connection", "connectionParameters", "processID", "secretKey"];

/** A proxy that forwards only reads, as one for a lazily created pool does, answers `in` for its empty target. */
function missingIn(owner: unknown, members: string[]): string[] {
  return members.filter((it) => !(it in Object(owner)) && Object(owner)[it] === undefined);
}

function refuse(missing: string[]): void {
  if (missing.length > 0) throw new Error(`pg lacks ${missing.join(", ")}: run \`npm install pg@8.23\`, the version that we test`);
}

/**
 * Refuses a pg that lacks a member. Yarn and pnpm only warn about a peer's version, and the pool can come from another
 * copy of pg than ours.
 */
export function checkPg(pool: PrivatePool): void {
  // A pool's Client can also be a function that returns one, whose prototype says nothing.
  const prototype: Partial<Client> | undefined = (pool.Client ?? Client).prototype;
  if (prototype?.query && !prototype.getTransactionStatus) {
    throw new Error("the pool's pg is too old for sequential-inbox: install 8.23 or later");
  }
  if (!pool.Client) return; // a test's mock
  const client: Client & Partial<Pick<PrivateClient, "connectionParameters">> = new Client(); // it does not connect
  refuse([
    ...missingIn(pool, ["_clients", "options"]),
    ...missingIn(Connection.prototype, ["cancel", "connect"]),
    ...missingIn(client.connectionParameters, ["query_timeout"]),
    ...("native" in client ? [] : [...missingIn(client, CLIENT_MEMBERS), ...missingIn(client.connection, ["stream"])]),
  ]);
}

/** Whether no statement is running or queued. With pg-native, it is always false. */
export const isReady = (client: PrivateClient): boolean => client.readyForQuery === true;

export const hasQueryTimeout = (client: PrivateClient): boolean => Boolean(client.connectionParameters?.query_timeout);

export const socketOf = (client: PoolClient): Connection["stream"] | undefined => client.connection?.stream;

/** Returns the pool's clients that have not logged in yet. */
export const loginsOf = (pool: PrivatePool): PoolClient[] => pool._clients?.filter((it) => it._connecting) ?? [];

/** Watches the server's answers on a connection, also those to queries that we never see. */
export class Answers {
  /** The transaction status that the server has last reported: I for none, T for an open one, and E for a failed one. */
  status: string | undefined;
  /** How many answers have had the status I. */
  idleCount = 0;
  readonly #client: PoolClient;
  readonly #onError: (error: DatabaseError) => void;
  readonly #onReady = ({ status }: { status: string }): void => {
    this.status = status;
    if (status === "I") this.idleCount++;
  };

  constructor(client: PoolClient, onFatal: (error: DatabaseError) => void) {
    this.#client = client;
    this.#onError = (error) => void (error.severity === "FATAL" && onFatal(error));
    client.connection?.on("readyForQuery", this.#onReady).on("errorMessage", this.#onError);
  }

  /** Checks what only a connection that has answered a statement can show. */
  checkPg(): void {
    if (!this.#client.connection) return;
    refuse([...missingIn(this.#client, [...CLIENT_MEMBERS, "readyForQuery"]), ...(this.status ? [] : ["the event readyForQuery"])]);
  }

  unwatch(): void {
    this.#client.connection?.off("readyForQuery", this.#onReady).off("errorMessage", this.#onError);
  }
}

/**
 * Sends the protocol's cancel request, if the server can be reached. pg_cancel_backend() would need a free connection
 * of the pool, and a process id, which PgBouncer hides. The caller must close the request when it has ended or takes too long.
 */
export function requestCancel(pool: Pool, { host, port, processID, secretKey }: PrivateClient): { ended: Promise<unknown>; close(): void } {
  const connection = new Connection({ stream: pool.options.stream }) as PrivateConnection;
  const ended = new Promise((resolve) => connection.on("end", resolve).on("error", resolve));
  connection.on("connect", () => connection.cancel(processID, secretKey));
  if (host.startsWith("/")) connection.connect(`${host}/.s.PGSQL.${port}`);
  else connection.connect(port, host);
  return { ended, close: () => void connection.stream.destroy() };
}
