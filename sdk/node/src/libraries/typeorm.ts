// Only this file relies on what TypeORM's manual leaves out: a query runner gets its connection by calling its own
// connect(). Before each handler, orms.ts checks that the runner's BEGIN has arrived on our connection.

import type { PoolClient } from "pg";

export type DataSource<Manager> = { createQueryRunner(): { manager: Manager; connect(): Promise<unknown> } };

/** Returns an entity manager whose queries run on `db`. */
export function managerOn<Manager>(dataSource: DataSource<Manager>, db: PoolClient): Manager {
  const runner = dataSource.createQueryRunner();
  runner.connect = async () => db;
  return runner.manager;
}
