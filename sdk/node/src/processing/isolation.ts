// Gives a handler the isolation level for which it asks in a nested transaction.
//
// A transaction's level cannot change after its first query, which is our take. If the handler asks for a stronger one,
// it is therefore rolled back and repeated at that level, in a transaction of its own. No other handler may get that level:
// one that takes a lock and then reads would miss what the lock's last holder has committed.

import { ISOLATION_LEVELS, type Isolation } from "../inbox/transaction.js";

export const isStronger = (level: string | undefined, than: string | undefined): boolean => rankOf(level) > rankOf(than);

const rankOf = (level: string | undefined): number => ISOLATION_LEVELS.findIndex((it) => it === level);

/** Fails a handler's transaction, which is then repeated at `level` without using an attempt. */
export class NeedsIsolation extends Error {
  override name = "NeedsIsolation";
  readonly level: Isolation;

  constructor(level: Isolation) {
    super(`the handler asks for the isolation level ${level}, but its transaction has begun at a weaker one`);
    this.level = level;
  }
}
