// Gives up logins that get no answer. By default, pg waits for ever, and each such login keeps its slot in the pool.
//
// The pool's option connectionTimeoutMillis would also limit the application's own waits for a connection, so we do not
// set it. A login of the application is ended only if it has kept us out of a full pool for as long.

import type { Pool, PoolClient } from "pg";
import { loginsOf, socketOf } from "../libraries/pg.js";
import { after, clearTimeout } from "./time.js";

const LOGIN_MS = 30_000;

/** Like pool.connect(), but ends the logins for which it waits too long. It rejects if one of them was its own. */
export function connect(pool: Pool): Promise<PoolClient> {
  if (pool.options?.connectionTimeoutMillis) return pool.connect();
  const earlier = loginsOf(pool);
  const connected = pool.connect();
  const own = loginsOf(pool).filter((it) => !earlier.includes(it));
  let timer: NodeJS.Timeout;
  const watch = (logins: PoolClient[]): void => {
    timer = after(LOGIN_MS, () => {
      for (const client of loginsOf(pool)) if (logins.includes(client)) giveUp(client);
      watch(loginsOf(pool)); // the pool may have begun our login meanwhile
    }).unref();
  };
  watch(own.length > 0 ? own : earlier);
  return connected.finally(() => clearTimeout(timer));
}

function giveUp(client: PoolClient): void {
  socketOf(client)?.destroy(new Error(`the database has not answered a login within ${LOGIN_MS} ms`));
}
