// Only this file uses members of Drizzle that its manual leaves out. Its public calls take parameters only through its
// own `sql` template, which the package cannot import.

export type Drizzle = { _: { session: { prepareQuery(query: object, ...options: unknown[]): { execute(): Promise<unknown> } } } };

export const isDrizzle = (within: object): within is Drizzle => "_" in within;

export function runInDrizzle({ _: internals }: Drizzle, sql: string, values: unknown[]): Promise<unknown> {
  if (typeof internals?.session?.prepareQuery !== "function") {
    throw new Error("Drizzle lacks _.session.prepareQuery: run `npm install drizzle-orm@0.45`, the version that we test");
  }
  return internals.session.prepareQuery({ sql, params: values }, undefined, undefined, false).execute();
}
