// Runs a statement in the caller's transaction, whichever library it is from.

import { wrongType } from "./errors.js";

type Prisma = { $executeRawUnsafe(sql: string, ...values: unknown[]): PromiseLike<unknown> };
type Kysely = { executeQuery(query: object): Promise<unknown> };
type Drizzle = { _: { session: { prepareQuery(query: object, ...options: unknown[]): { execute(): Promise<unknown> } } } };
type Knex = { raw(sql: string, values: unknown[]): PromiseLike<unknown> };
type PgOrTypeOrm = { query(sql: string, values: unknown[]): Promise<unknown> };

/** A client of pg, or a transaction of an ORM. */
export type Within = Prisma | Kysely | Drizzle | Knex | PgOrTypeOrm;

/**
 * `sql` must pass its parameters by name and in order, as in `f(a => $1, b => $2)`, because we rewrite that form for
 * Knex.
 */
export function runWithin(within: Within, sql: string, values: unknown[]): PromiseLike<unknown> {
  if (Object(within) === within) {
    // The order of these checks matters. Prisma's models can have any name, such as `raw`, and Drizzle has a `query`
    // that is no function.
    if ("$executeRawUnsafe" in within) return within.$executeRawUnsafe(sql, ...values);
    if ("executeQuery" in within) {
      const query = { kind: "RawNode", sqlFragments: [sql], parameters: [] };
      return within.executeQuery({ sql, parameters: values, query, queryId: { queryId: "inbox_put" } });
    }
    if ("_" in within) return within._.session.prepareQuery({ sql, params: values }, undefined, undefined, false).execute();
    if ("raw" in within) return within.raw(sql.replaceAll("?", "\\?").replace(/=> \$\d+/g, "=> ?"), values);
    if ("query" in within) return within.query(sql, values);
  }
  throw wrongType("within", "a client of pg, or a transaction of Drizzle, Kysely, Prisma, TypeORM or Knex", within);
}
