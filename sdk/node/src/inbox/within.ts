// Runs a statement in the caller's transaction, whichever library it is from.

import { isDrizzle, runInDrizzle, type Drizzle } from "../libraries/drizzle.js";
import { wrongType } from "./errors.js";

type PrismaClient = { $executeRawUnsafe(sql: string, ...values: unknown[]): PromiseLike<unknown> };
type Prisma = {
  toSql: unknown;
  raw: { sql(strings: TemplateStringsArray, ...values: never[]): { affectedCount(): { build(): object } } };
  execute(plan: never): Promise<unknown>;
};
type Kysely = { executeQuery(query: object): Promise<unknown> };
type Knex = { raw(sql: string, values: unknown[]): PromiseLike<unknown> };
type PgOrTypeOrm = { query(sql: string, values: unknown[]): Promise<unknown> };

/** A client of pg, or a transaction of an ORM. */
export type Within = PrismaClient | Prisma | Kysely | Drizzle | Knex | PgOrTypeOrm;

/**
 * `sql` must pass its parameters by name and in order, as in `f(a => $1, b => $2)`, because we rewrite that form for
 * Prisma 8 and Knex.
 */
export function runWithin(within: Within, sql: string, values: unknown[]): PromiseLike<unknown> {
  if (Object(within) === within) {
    // The order of these checks matters. The models of a PrismaClient can have any name, Prisma 8 has a `raw` and a
    // `query`, and Drizzle has a `query`.
    if ("$executeRawUnsafe" in within) return within.$executeRawUnsafe(sql, ...values);
    if ("toSql" in within) return runInPrisma(within, sql, values);
    if ("executeQuery" in within) {
      const query = { kind: "RawNode", sqlFragments: [sql], parameters: [] };
      return within.executeQuery({ sql, parameters: values, query, queryId: { queryId: "inbox_put" } });
    }
    if (isDrizzle(within)) return runInDrizzle(within, sql, values);
    if ("raw" in within) return within.raw(sql.replaceAll("?", "\\?").replace(/=> \$\d+/g, "=> ?"), values);
    if ("query" in within) return within.query(sql, values);
  }
  throw wrongType("within", "a client of pg, or a transaction of Drizzle, Kysely, Prisma, TypeORM or Knex", within);
}

/** Prisma 8 takes raw SQL only as a template, and refuses null as one of its values. */
function runInPrisma(prisma: Prisma, sql: string, values: unknown[]): Promise<unknown> {
  const text = sql.replace(/(?<==> )\$(\d+)/g, (placeholder, number) => (values[number - 1] === null ? "NULL" : placeholder));
  const strings = text.split(/(?<==> )\$\d+/);
  const statement = prisma.raw.sql(Object.assign(strings, { raw: strings }), ...(values.filter((it) => it !== null) as never[]));
  return prisma.execute(statement.affectedCount().build() as never);
}
