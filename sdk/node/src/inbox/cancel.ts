import { Connection, type Pool, type PoolClient } from "pg";
import { waitAtMost } from "./time.js";

const PATIENCE_MS = 5000;

// pg has these members, but its declarations lack them.
interface BackendKey {
  processID: number;
  secretKey: number;
}
interface CancelConnection extends Connection {
  connect(portOrPath: number | string, host?: string): void;
  cancel(processID: number, secretKey: number): void;
}

/**
 * Sends the protocol's cancel request, if the server can be reached. pg_cancel_backend() would need a free connection
 * of the pool, and a process id, which PgBouncer hides.
 */
export async function cancelStatement(pool: Pool, client: PoolClient): Promise<void> {
  const { host, port, processID, secretKey } = client as PoolClient & BackendKey;
  const connection = new Connection({ stream: pool.options.stream }) as CancelConnection;
  const ended = new Promise((resolve) => connection.on("end", resolve).on("error", resolve));
  connection.on("connect", () => connection.cancel(processID, secretKey));
  if (host.startsWith("/")) connection.connect(`${host}/.s.PGSQL.${port}`);
  else connection.connect(port, host);
  await waitAtMost(PATIENCE_MS, ended);
  connection.stream.destroy();
}
