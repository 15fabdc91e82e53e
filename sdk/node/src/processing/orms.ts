// Turns a handler that takes an ORM's transaction into a Handler. The ORM begins that transaction on our connection, in
// its usual way. Its types are inferred from the arguments, so that the package needs none of the ORMs.
// `Input` is a message, or inside bulk() a list of them.

import { AsyncLocalStorage } from "node:async_hooks";
import type { EventEmitter } from "node:events";
import { Pool, type PoolClient } from "pg";
import { wrongType } from "../inbox/errors.js";
import type { Message } from "../inbox/message.js";
import { MAX_TIMER_MS } from "../inbox/time.js";
import { managerOn, type DataSource } from "../libraries/typeorm.js";
import { checkWrappable, listHandlerOf } from "./bulk.js";
import type { Handler } from "./handler.js";
import { nestingOf } from "./loan.js";

type OrmHandler<Tx, Input> = (tx: Tx, message: Input, signal: AbortSignal) => Promise<unknown>;
type Body<Tx> = (tx: Tx) => Promise<unknown>;

/**
 * `Input`, or `Message` while that is not inferred yet. In `withKnex(knex, traced(async (trx, message) => …))`, tsc types
 * the inner call with `never` for `Input`, instead of its default. If the caller's own `Input` is generic, tsc ignores a
 * branch that is `any`, so the result stays assignable to it.
 */
type OrMessage<Input, IsInferred = [Input] extends [never] ? any : true> = IsInferred extends true ? Input : Message;

type Drizzle<Tx> = { transaction(body: Body<Tx>): Promise<unknown> };
type Kysely<Tx> = { transaction(): { execute(body: Body<Tx>): Promise<unknown> } };
type PrismaClient<Tx> = { $transaction(body: Body<Tx>, options: { maxWait: number; timeout: number }): Promise<unknown> };
type Prisma<Tx> = { transaction(body: Body<Tx>, options: { timeout: null }): Promise<unknown> };
type EntityManager = { transaction(body: Body<unknown>): Promise<unknown> };
type Knex<Tx> = { transaction(body: Body<Tx>, config: { connection: unknown }): Promise<unknown> };

/** `withDrizzle((pool) => drizzle(pool, { schema }), async (tx, message) => …)` */
export function withDrizzle<Tx, Input = Message>(
  create: (pool: Pool) => Drizzle<Tx>,
  handle: OrmHandler<Tx, OrMessage<Input>>,
): Handler<Input> {
  return withLendingPool(create, handle, (drizzle, body) => drizzle.transaction(body));
}

/** `withKysely((pool) => new Kysely<Database>({ dialect: new PostgresDialect({ pool }) }), async (trx, message) => …)` */
export function withKysely<Tx, Input = Message>(
  create: (pool: Pool) => Kysely<Tx>,
  handle: OrmHandler<Tx, OrMessage<Input>>,
): Handler<Input> {
  return withLendingPool(create, handle, (kysely, body) => kysely.transaction().execute(body));
}

/**
 * With `@prisma/orm-postgres`: `withPrisma((pool) => postgres({ contract, pg: pool }), async (tx, message) => …)`
 *
 * With `@prisma/client`: `withPrisma((pool) => new PrismaClient({ adapter: new PrismaPg(pool) }), …)`
 */
export function withPrisma<Tx, Input = Message>(
  create: (pool: Pool) => PrismaClient<Tx> | Prisma<Tx>,
  handle: OrmHandler<Tx, OrMessage<Input>>,
): Handler<Input> {
  // The policy has the timeout, so Prisma gets none.
  const limits = { maxWait: MAX_TIMER_MS, timeout: MAX_TIMER_MS };
  return withLendingPool(
    create,
    handle,
    (prisma, body) => ("$transaction" in prisma ? prisma.$transaction(body, limits) : prisma.transaction(body, { timeout: null })),
    (db, prisma, pool) => ("$transaction" in prisma ? db : clientForPrisma(db, pool)),
  );
}

/**
 * Prisma 8 takes each handler's `db` for a new connection. It adds listeners to it that it never removes, and they would
 * pile up on the real connection. Unless the pool announces the connection, Prisma also pings it, and after one failed ping it
 * would close every later one.
 *
 * Before its first transaction, Prisma takes and releases the connection a few times, to check the contract's signature. A
 * release therefore renews the offer.
 */
function clientForPrisma(db: PoolClient, pool: Pool): PoolClient {
  const offer = offers.getStore();
  const listeners: [event: string, listener: () => void][] = [];
  const emitter: EventEmitter = db;
  const client: PoolClient = Object.assign(Object.create(db), {
    query: db.query.bind(db),
    on(event: string, listener: () => void): PoolClient {
      listeners.push([event, listener]);
      emitter.on(event, listener);
      return client;
    },
    release(): void {
      for (const it of listeners) emitter.off(...it);
      offer?.push(db);
    },
  });
  pool.emit("connect", client);
  return client;
}

/** `withTypeOrm(dataSource, async (manager, message) => …)` */
export function withTypeOrm<Tx extends EntityManager, Input = Message>(
  dataSource: DataSource<Tx>,
  handle: OrmHandler<Tx, OrMessage<Input>>,
): Handler<Input> {
  if (typeof dataSource?.createQueryRunner !== "function") throw wrongType("the first argument", "a DataSource", dataSource);
  return inTransaction(dataSource, handle, (db, body) => {
    const manager = managerOn(dataSource, db);
    return manager.transaction(() => body(manager));
  });
}

/** `withKnex(knex, async (trx, message) => …)` */
export function withKnex<Tx, Input = Message>(knex: Knex<Tx>, handle: OrmHandler<Tx, OrMessage<Input>>): Handler<Input> {
  if (typeof knex?.transaction !== "function") throw wrongType("the first argument", "an instance of Knex", knex);
  return inTransaction(knex, handle, (db, body) => knex.transaction(body, { connection: db }));
}

const parts = new WeakMap<object, object[]>();

/** Returns what the application has given to our wrappers: its function, and its ORM, which can belong to a tenant. */
export function partsOf(handle: object): object[] {
  const inner = listHandlerOf(handle) ?? handle;
  return parts.get(inner) ?? [inner];
}

function inTransaction<Tx, Input>(
  orm: object,
  handle: OrmHandler<Tx, OrMessage<Input>>,
  transact: (db: PoolClient, body: Body<Tx>) => Promise<unknown>,
): Handler<Input> {
  checkWrappable(handle);
  const handler: Handler<Input> = async (db, message, signal = new AbortController().signal) => {
    let result: Promise<unknown> | undefined;
    const nesting = nestingOf(db);
    nesting?.shareNext();
    await transact(db, async (tx) => {
      // A new release of the ORM could ignore our connection, and the handler would then write outside our transaction.
      if (nesting?.isOpen === false) throw new Error("the ORM has not begun its transaction on the handler's connection: use a version that we test");
      return (result = Promise.resolve(handle(tx, message as OrMessage<Input>, signal)));
    });
    // If the handler calls trx.commit() or trx.rollback(), Knex returns without waiting for the handler, so we wait
    // here.
    return result;
  };
  parts.set(handler, [handle, orm]);
  return handler;
}

/**
 * Offers the connection of the handler that is about to start. The list is empty once the ORM has taken that
 * connection.
 */
const offers = new AsyncLocalStorage<PoolClient[]>();

/**
 * Kysely aborts a query through a new instance of the pool's `Client`. That of pg would connect to the default server, and
 * end whichever query has the same process id there.
 */
function RefusedClient(): never {
  throw new Error("a handler's ORM cannot open a connection to abort its query: set the consumer's timeoutMs");
}

/**
 * For ORMs that cannot be given a connection, but only a pool. They get a pool whose connect() returns the running
 * handler's connection, and nothing else.
 */
function withLendingPool<Orm, Tx, Input>(
  create: (pool: Pool) => Orm,
  handle: OrmHandler<Tx, OrMessage<Input>>,
  transact: (orm: Orm, body: Body<Tx>) => Promise<unknown>,
  adapt = (db: PoolClient, _orm: Orm, _pool: Pool): PoolClient => db,
): Handler<Input> {
  if (typeof create !== "function") throw wrongType("the first argument", "a function that makes a client from a pool", create);
  const refuse = (): Promise<never> => Promise.reject(new Error("this client only begins the handler's transaction: use that"));
  const connect = async (): Promise<PoolClient> => adapt(offers.getStore()?.pop() ?? (await refuse()), orm, pool);
  const pool: Pool = Object.assign(new Pool(), { connect, query: refuse, Client: RefusedClient });
  const orm: Orm = create(pool);
  return inTransaction(create, handle, (db, body) => {
    const offer = [db];
    return offers.run(offer, transact, orm, async (tx) => {
      if (offer.length > 0) throw new Error("the ORM has used a connection of its own: make its client from the given pool");
      return body(tx);
    });
  });
}
