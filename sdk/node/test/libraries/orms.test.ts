// The five ORMs. The compiler checks that each handler gets its ORM's own type of transaction.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { PrismaPg } from "@prisma/adapter-pg";
import { defineContract, postgres15, postgresDriver } from "@prisma/orm-postgres/contract-builder";
import postgres, { type PostgresTransactionContext } from "@prisma/orm-postgres/runtime";
import { sql as drizzleSql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { pgTable, text } from "drizzle-orm/pg-core";
import createKnex, { type Knex } from "knex";
import { Kysely, PostgresDialect, sql as kyselySql, type Transaction } from "kysely";
import pg from "pg";
import { bulk, Consumer, Permanent, withDrizzle, withKnex, withKysely, withPrisma, withTypeOrm, type Handler, type Message } from "sequential-inbox";
import { DataSource, EntitySchema, type EntityManager } from "typeorm";
import { PrismaClient, type Prisma } from "../generated/client.js";
import { billing, book, column, connectionString, drain, lastError, ledger, memoryLogger, pool, poolFor } from "../support.js";

const schema = { ledger: pgTable("ledger", { message_id: text().notNull() }) };
type Database = { ledger: { message_id: string } };
const contract = defineContract({ requiredCapabilities: [...postgres15, ...postgresDriver] }, ({ field, model, type }) => ({
  models: { ledger: model("ledger", { fields: { message_id: field.column(type.String()).id() } }) },
}));
const Entry = new EntitySchema<{ entry: string; message_id: string }>({
  name: "ledger",
  columns: { entry: { type: "bigint", primary: true, generated: true }, message_id: { type: "text" } },
});

const createDrizzle = (pool: pg.Pool) => drizzle(pool, { schema });
const createKysely = (pool: pg.Pool) => new Kysely<Database>({ dialect: new PostgresDialect({ pool }) });
const createPrisma = (pool: pg.Pool) => postgres({ contract, pg: pool });
const createPrismaClient = (pool: pg.Pool) => new PrismaClient({ adapter: new PrismaPg(pool) });
const dataSource = await new DataSource({ type: "postgres", url: connectionString, entities: [Entry] }).initialize();
const knex = createKnex({ client: "pg", connection: connectionString });
after(() => Promise.all([dataSource.destroy(), knex.destroy()]));

await pool.query(readFileSync("../../../../tests/conformance/failing.sql", "utf8"));
await pool.query("ALTER TABLE ledger ADD CHECK (is_acceptable(message_id))");

type Within = NonNullable<NonNullable<Parameters<Consumer["put"]>[1]>["within"]>;
type DrizzleTransaction = Parameters<Parameters<ReturnType<typeof createDrizzle>["transaction"]>[0]>[0];

interface Orm<Tx> {
  wrap(handle: (tx: Tx, message: Message) => Promise<unknown>): Handler;
  wrapBulk(handle: (tx: Tx, messages: Message[]) => Promise<unknown>): Handler;
  /** A transaction of the application's global client. */
  transact(body: (tx: Tx) => Promise<unknown>): Promise<unknown>;
  nest?(tx: Tx, body: (tx: Tx) => Promise<unknown>): Promise<unknown>;
  insert(tx: Tx, id: string): PromiseLike<unknown>;
  raw(tx: Tx, text: string): PromiseLike<unknown>;
}

testOrm<DrizzleTransaction>("Drizzle", {
  wrap: (handle) => withDrizzle((pool) => drizzle(pool, { schema }), (tx, message) => handle(typed(tx), message)),
  wrapBulk: (handle) => bulk(withDrizzle((pool) => drizzle(pool, { schema }), (tx, list) => handle(typed(tx), typed(list)))),
  transact: (body) => createDrizzle(pool).transaction(body),
  nest: (tx, body) => tx.transaction(body),
  insert: (tx, id) => tx.insert(schema.ledger).values({ message_id: id }),
  raw: (tx, text) => tx.execute(drizzleSql.raw(text)),
});
testOrm<Transaction<Database>>("Kysely", {
  wrap: (handle) => withKysely((pool) => new Kysely<Database>({ dialect: new PostgresDialect({ pool }) }), (tx, message) => handle(typed(tx), message)),
  wrapBulk: (handle) => bulk(withKysely((pool) => createKysely(pool), (tx, list) => handle(typed(tx), typed(list)))),
  transact: (body) => createKysely(pool).transaction().execute(body),
  insert: (tx, id) => tx.insertInto("ledger").values({ message_id: id }).execute(),
  raw: (tx, text) => kyselySql.raw(text).execute(tx),
});
testOrm<PostgresTransactionContext<typeof contract>>("Prisma", {
  wrap: (handle) => withPrisma((pool) => postgres({ contract, pg: pool }), (tx, message) => handle(typed(tx), message)),
  wrapBulk: (handle) => bulk(withPrisma((pool) => createPrisma(pool), (tx, list) => handle(typed(tx), typed(list)))),
  transact: (body) => createPrisma(pool).transaction(body),
  nest: (tx, body) => tx.transaction(body),
  insert: (tx, id) => tx.orm.public.ledger.create({ message_id: id }),
  raw: (tx, text) => tx.execute(tx.raw.sql(Object.assign([text], { raw: [text] })).affectedCount().build()),
});
testOrm<Prisma.TransactionClient>("PrismaClient", {
  wrap: (handle) => withPrisma((pool) => new PrismaClient({ adapter: new PrismaPg(pool) }), (tx, message) => handle(typed(tx), message)),
  wrapBulk: (handle) => bulk(withPrisma((pool) => createPrismaClient(pool), (tx, list) => handle(typed(tx), typed(list)))),
  transact: (body) => createPrismaClient(pool).$transaction(body, { maxWait: 120_000, timeout: 120_000 }),
  nest: (tx, body) => tx.$transaction(body),
  insert: (tx, id) => tx.ledger.create({ data: { messageId: id } }),
  raw: (tx, text) => tx.$executeRawUnsafe(text),
});
testOrm<EntityManager>("TypeORM", {
  wrap: (handle) => withTypeOrm(dataSource, (tx, message) => handle(typed(tx), message)),
  wrapBulk: (handle) => bulk(withTypeOrm(dataSource, (tx, list) => handle(typed(tx), typed(list)))),
  transact: (body) => dataSource.transaction(body),
  nest: (tx, body) => tx.transaction(body),
  insert: (tx, id) => tx.save(Entry, { message_id: id }),
  raw: (tx, text) => tx.query(text),
});
testOrm<Knex.Transaction>("Knex", {
  wrap: (handle) => withKnex(knex, (tx, message) => handle(typed(tx), message)),
  wrapBulk: (handle) => bulk(withKnex(knex, (tx, list) => handle(typed(tx), typed(list)))),
  transact: (body) => knex.transaction(body),
  nest: (tx, body) => tx.transaction(body),
  insert: (tx, id) => tx("ledger").insert({ message_id: id }),
  raw: (tx, text) => tx.raw(text),
});

/** Does not compile for `any` and `never`, which would fit each handler. */
function typed<Tx>(tx: Tx, ..._missing: 0 extends 1 & Tx ? [never] : [Tx] extends [never] ? [never] : []): Tx {
  return tx;
}

function testHeadlines<Tx>(name: string, { wrap, insert, raw }: Pick<Orm<Tx>, "wrap" | "insert" | "raw">): void {
  test(`${name}: the headline of an error, which the console shows, has no value of the statement`, async () => {
    for (const { id, statement, value } of (await pool.query("TABLE failing")).rows) {
      await billing(wrap(async (tx) => (statement ? raw(tx, statement) : insert(tx, value)))).process({ id });
    }
    assert.deepEqual(await column("SELECT wrong_headlines('inbox')"), [""]);
  });
}

testHeadlines<pg.PoolClient>("pg", { wrap: (handle) => handle, insert: (db, id) => book(db, { id }), raw: (db, text) => db.query(text) });

function testOrm<Tx extends Within>(name: string, { wrap, wrapBulk, transact, nest, insert, raw }: Orm<Tx>): void {
  testHeadlines(name, { wrap, insert, raw });

  test(`${name}: concurrent handlers each write in their message's transaction`, async () => {
    const consumer = billing(wrap(async (tx, { id, attempts }) => {
      await insert(tx, `${id} at attempt ${attempts}`);
      if (id === "b" && attempts === 0) throw new Error("after the write");
      if (id === "c") throw new Permanent("after the write");
    }), { backoffMs: 0 });
    assert.deepEqual(await Promise.all(["a", "b", "c"].map((id) => consumer.process({ id }))), ["processed", "retry", "dead_letter"]);
    await drain(consumer);
    assert.deepEqual(await ledger(), ["a at attempt 0", "b at attempt 1"]);
  });

  test(`${name}: a batch is one transaction, without savepoints`, async (t) => {
    t.mock.method(performance, "now", () => 0); // a slow handler would end the batch
    const consumer = billing(wrap(async (tx, { id }) => insert(tx, String(id))), { batchSize: 4 });
    await consumer.processBatch([1, 2, 3, 4].map((id) => ({ id })));
    assert.deepEqual(await column("SELECT count(*)::int FROM ledger GROUP BY xmin::text"), [4]);
  });

  test(`${name}: a bulk handler writes its list in one transaction, and a failed list leaves nothing`, async () => {
    const consumer = billing(wrapBulk(async (tx, messages) => {
      await insert(tx, messages.map((it) => it.id).join(""));
      if (messages.some((it) => it.id === "d")) throw new Permanent("after the write");
    }));
    const outcomes = await consumer.processBatch([..."abcdefghij"].map((id) => ({ id })));
    assert.deepEqual([outcomes.indexOf("dead_letter"), await ledger()], [3, ["ab", "c", "ef", "gh", "ij"]]);
  });

  test(`${name}: a deadlock uses no attempt, a swallowed error fails, and a kept transaction writes nothing`, async () => {
    let kept!: Tx;
    const consumer = billing(wrap(async (tx, { id }) => {
      await insert((kept = tx), "before");
      const failing = Promise.resolve(raw(tx, "DO 'BEGIN RAISE deadlock_detected; END'"));
      await (id === "swallows" ? failing.catch(() => {}) : failing);
    }), { maxAttempts: 1 });
    assert.deepEqual(await consumer.processBatch([{ id: "conflicts" }, { id: "swallows" }]), ["retry", "dead_letter"]);
    await assert.rejects(async () => insert(kept, "late"));
    assert.deepEqual(await ledger(), []);
  });

  test(`${name}: the timeout ends its transaction`, async () => {
    const handle = wrap(async (tx) => insert(tx, "slow").then(() => raw(tx, "SELECT pg_sleep(10)")));
    let ended: Promise<unknown> | undefined;
    assert.equal(await billing((db, message) => (ended = handle(db, message)), { timeoutMs: 200 }).process({ id: "m" }), "retry");
    await assert.rejects(async () => ended);
    assert.match(await lastError(), /timeout/);
    assert.deepEqual(await ledger(), []);
  });

  if (nest) {
    test(`${name}: a nested transaction rolls back by itself`, async () => {
      const consumer = billing(wrap(async (tx) => {
        await nest(tx, async (it) => insert(it, "kept"));
        await assert.rejects(nest(tx, async (it) => insert(it, "undone").then(() => raw(it, "SELECT 1 / 0"))), /zero|1 \/ 0/);
        await insert(tx, "after");
      }));
      assert.deepEqual([await consumer.process({ id: "m" }), await ledger()], ["processed", ["kept", "after"]]);
    });
  }

  test(`${name}: put joins its transaction, and keeps each field`, async () => {
    await pool.query("SELECT inbox.inbox_declare_sequence($1, ordering => 'position')", [name]);
    const consumer = new Consumer(pool, name, book);
    const full = { id: "2024-01-01T00:00:00Z", context: "c?", type: "t", position: "1", payload: Buffer.from([0, 0xff]), messageKey: Buffer.from("k"), headers: { a: "\\" } };
    await assert.rejects(transact((within) => consumer.put({ id: "undone" }, { within }).then(() => assert.fail("roll back"))), /roll back/);
    await transact((within) => consumer.put(full, { within }));
    const polled = await consumer.poll(10);
    assert.deepEqual(polled, [{ ...polled[0], ...full }]);
  });
}

const ownTransactions: Record<string, (db: pg.PoolClient, id: string, end: () => void) => Promise<unknown>> = {
  Drizzle: (db, id, end) => drizzle(db).transaction((tx) => tx.insert(schema.ledger).values({ message_id: id }).then(end)),
  Kysely(db, id, end) {
    const kysely = new Kysely<Database>({ dialect: new PostgresDialect({ pool: { connect: async () => db, end: async () => {}, options: {} } }) });
    return kysely.transaction().execute((tx) => tx.insertInto("ledger").values({ message_id: id }).execute().then(end));
  },
  Knex: (db, id, end) => knex.transaction((tx) => tx("ledger").insert({ message_id: id }).then(end), { connection: db }),
};
for (const [name, insert] of Object.entries(ownTransactions)) {
  test(`${name}: a transaction on the handler's connection is a savepoint`, async () => {
    const consumer = billing(async (db, message) => {
      await assert.rejects(insert(db, "undone", () => assert.fail("roll back")), /roll back/);
      await insert(db, "kept", () => {});
      await book(db, message);
      assert.equal(message.attempts, 2);
    }, { backoffMs: 0 });
    assert.equal(await consumer.process({ id: "m" }), "retry");
    await drain(consumer);
    assert.deepEqual(await ledger(), ["kept", "m"]);
  });
}

test("Knex: a handler that rolls back without an error, or fails after its commit, has failed", async () => {
  const consumer = billing(withKnex(knex, async (trx, { id }) => {
    await trx("ledger").insert({ message_id: id });
    if (id === "rolls back") return trx.rollback();
    await trx.commit();
    await pool.query("SELECT");
    throw new Error("after the commit");
  }));
  assert.deepEqual([await consumer.processBatch([{ id: "rolls back" }, { id: "commits" }]), await ledger()], [["retry", "retry"], []]);
});

test("Prisma: its timeout does not apply, and it gets its isolation level", async () => {
  const transactionOptions = { timeout: 1, isolationLevel: "Serializable" } as const;
  const logger = memoryLogger();
  const consumer = billing(withPrisma((pool) => postgres({ contract, pg: pool, transactionOptions }), async (tx) => {
    await tx.execute(tx.raw.sql`SELECT pg_sleep(0.02)`.affectedCount().build());
    await tx.execute(tx.raw.sql`INSERT INTO ledger (message_id) SELECT current_setting('transaction_isolation')`.affectedCount().build());
  }), { logger });
  assert.deepEqual([await consumer.process({ id: "m" }), await ledger()], ["processed", ["serializable"]]);
  assert.match(String(logger.lines), /asks for serializable, but runs at read committed/);
});

test("Prisma leaves no listeners on the connection, and a lost connection does not harm the next one", async (t) => {
  const own = poolFor(t, { max: 1, idleTimeoutMillis: 0 });
  const listeners: number[] = [];
  own.on("release", (_, client) => listeners.push(client.listenerCount("error") + client.listenerCount("end")));
  const handle = withPrisma(createPrisma, (tx, { id }) => tx.orm.public.ledger.create({ message_id: String(id) }));
  const consumer = new Consumer(own, "billing", async (db, message) => {
    if (message.id === "lost") db.connection.stream.destroy();
    await handle(db, message);
  });
  await consumer.process({ id: "lost" }).catch(() => {});
  for (const id of ["a", "b", "c"]) assert.equal(await consumer.process({ id }), "processed");
  assert.deepEqual([listeners.at(-1), await ledger()], [listeners.at(-2), ["a", "b", "c"]]);
});

test("PrismaClient: its extensions apply, its timeout does not, and it gets its isolation level", async () => {
  const transactionOptions = { maxWait: 1, timeout: 1, isolationLevel: "Serializable" } as const;
  const create = (pool: pg.Pool) => new PrismaClient({ adapter: new PrismaPg(pool), transactionOptions }).$extends({ client: { $name: () => "extended" } });
  const logger = memoryLogger();
  const consumer = billing(withPrisma(create, async (tx) => {
    await tx.$executeRaw`SELECT pg_sleep(0.02)`;
    assert.deepEqual(await tx.$queryRaw`SELECT current_setting('transaction_isolation') AS level`, [{ level: "serializable" }]);
    await tx.ledger.create({ data: { messageId: tx.$name() } });
  }), { logger });
  assert.deepEqual([await consumer.process({ id: "m" }), await ledger()], ["processed", ["extended"]]);
  assert.match(String(logger.lines), /asks for serializable, but runs at read committed/);
});

test("a global client is refused before the handler runs", async () => {
  const global = createKysely(pool);
  assert.throws(() => withKysely(global as never, async () => {}), /must be a function that makes a client/);
  assert.throws(() => withKnex(global.schema as never, async () => {}), /must be an instance of Knex/);
  assert.throws(() => withTypeOrm(dataSource.manager as never, async () => {}), /must be a DataSource/);
  assert.equal(await billing(withKysely(() => global, () => assert.fail("it has run"))).process({ id: "m" }), "retry");
  assert.match(await lastError(), /make its client from the given pool/);
});

test("a TypeORM that ignores our connection is refused before the handler runs", async (t) => {
  const runner = dataSource.createQueryRunner();
  t.after(() => runner.release());
  const changed = { createQueryRunner: () => ({ manager: runner.manager, connect: async () => {} }) };
  assert.equal(await billing(withTypeOrm(changed, () => assert.fail("it has run"))).process({ id: "m" }), "retry");
  assert.match(await lastError(), /has not begun its transaction on the handler's connection/);
});

test("Kysely opens no connection to abort a query, because that could reach another server", async (t) => {
  const handle = withKysely(createKysely, async (trx) => {
    const connect = t.mock.method(pg.Client.prototype, "connect", () => Promise.reject(new Error("a stray connection")));
    const stop = new AbortController();
    const query = kyselySql`SELECT pg_sleep(0.1)`.execute(trx, { signal: stop.signal, inflightQueryAbortStrategy: "cancel query" });
    await setImmediate();
    stop.abort();
    await assert.rejects(query, { name: "AbortError" });
    await kyselySql`SELECT`.execute(trx);
    connect.mock.restore();
    assert.equal(connect.mock.callCount(), 0);
  });
  assert.equal(await billing(handle).process({ id: "m" }), "processed");
});

test("bulk() inside an ORM's wrapper is refused", () => {
  // @ts-expect-error
  assert.throws(() => withKnex(knex, bulk(async () => {})), /must be the outermost wrapper/);
});

test("the types of a wrapped handler for single messages need no consumer around it", async () => {
  const inferred = withKnex(knex, async (_, message) => typed(message).id);
  const wider = withKnex(knex, async (_, message: { id: unknown }) => message.id);
  const explicit = withKnex<Knex.Transaction>(knex, async (_, message) => message.id);
  for (const [id, handle] of [inferred, wider, explicit].entries()) assert.equal(await billing(handle).process({ id }), "processed");
});

test("the message's type survives a generic wrapper inside, and a generic function around", async () => {
  const traced = <Args extends unknown[]>(handle: (...args: Args) => Promise<unknown>) => handle;
  const around = <Input>(handle: (input: Input) => Promise<unknown>): Handler<Input> => withKnex(knex, (_, input) => handle(input));
  const inferred = [
    withDrizzle(createDrizzle, traced(async (_, message) => typed(message).id)),
    withKysely(createKysely, traced(async (_, message) => typed(message).id)),
    withPrisma(createPrisma, traced(async (_, message) => typed(message).id)),
    withPrisma(createPrismaClient, traced(async (_, message) => typed(message).id)),
    withTypeOrm(dataSource, traced(async (_, message) => typed(message).id)),
    withKnex(knex, traced(async (_, message) => typed(message).id)),
    bulk(withKnex(knex, traced(async (_, list) => typed(list).length))),
    bulk(around(async (list) => typed(list).length)),
  ];
  for (const [id, handle] of inferred.entries()) assert.equal(await billing(handle).process({ id }), "processed");
});

for (const isBulk of [false, true]) {
  test(`wrapped ${isBulk ? "bulk handlers" : "handlers"} under one name are told apart`, async () => {
    const [stop, pay] = [new AbortController(), async () => "paid"];
    const wrap = (orm: Knex, handle: typeof pay): Handler => (isBulk ? bulk(withKnex(orm, handle)) : withKnex(orm, handle));
    const handlers = [wrap(knex, pay), wrap(knex, pay), wrap(knex, async () => "refunded"), wrap(knex.withUserParams({ tenant: "b" }), pay)];
    const results = Promise.allSettled(handlers.map((it) => billing(it).work(1, stop.signal)));
    stop.abort();
    assert.deepEqual((await results).map((it) => it.status), ["fulfilled", "fulfilled", "rejected", "rejected"]);
  });
}
