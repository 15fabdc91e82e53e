// What consume() makes of unusual records, and what an ordinary one costs.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";
import { Consumer, Permanent, Postpone, type Message, type Outcome } from "sequential-inbox";
import { billing, book, column, connectionString, ledger, memoryLogger, pool } from "../support.js";
import { Broker, TIMESTAMP } from "./broker.js";
import { afterHeartbeats, booked, records } from "./scenes.js";
import { Service } from "./service.js";

for (const concurrency of [1, 4]) {
  test(`a record that identify cannot parse holds its key back, unlike Permanent, with a concurrency of ${concurrency}`, async (t) => {
    const broker = await Broker.start(t);
    broker.send(0, records("a1 a2 a3 b1 b2"));
    const service = new Service(t, billing(book, { concurrency }), broker.options, {
      identify(message) {
        if (message.id === "a2") throw new SyntaxError("no €", { cause: new Error("x".repeat(3000)) });
        if (message.id === "b1") throw new Permanent("given up");
        return message;
      },
    });
    await service.until(() => broker.committed[0] === 5);
    assert.deepEqual((await ledger()).sort(), ["a1", "b2"]);
    const errors = await column("SELECT last_error FROM inbox.inbox_messages WHERE status = 'dead' ORDER BY 1");
    assert.deepEqual(errors, ["Permanent: given up", "SyntaxError: no \\u{20ac}\nCaused by: Error: ".padEnd(2000, "x")]);
  });

  test(`a key without a sequence ends the loop, with a concurrency of ${concurrency}`, async (t) => {
    const broker = await Broker.start(t);
    broker.send(0, [{ id: "keyless" }, ...records("a1 a2")]);
    const service = new Service(t, new Consumer(pool, "undeclared", book, { concurrency }), broker.options);
    await assert.rejects(service.ended, /the record orders-0@1 has a context.*declare the consumer's sequence, or drop the context in identify/);
    assert(broker.committed[0] <= 1 && (await ledger()).every((it) => it === "keyless"));
  });

  test(`what identify enters in an AsyncLocalStorage reaches no handler, with a concurrency of ${concurrency}`, async (t) => {
    const [broker, tenant, seen] = [await Broker.start(t), new AsyncLocalStorage<unknown>(), [] as unknown[]];
    const identify = (message: Message): Message => {
      seen.push(tenant.getStore());
      tenant.enterWith(message.context);
      return message;
    };
    broker.send(0, records("a1 b1"));
    const consumer = billing(async () => seen.push(tenant.getStore()), { concurrency });
    await tenant.run("shop", () => new Service(t, consumer, broker.options, { identify })).until(() => broker.committed[0] === 2);
    assert.deepEqual(seen, Array(4).fill("shop"));
  });

  test(`the third start at a record stores up to a poll with a new message, with a concurrency of ${concurrency}`, async (t) => {
    const [broker, logger, name] = [await Broker.start(t), memoryLogger(), "é".repeat(256)];
    const stored: unknown[] = [];
    const consumer = new Consumer(pool, name, async (db, message) => {
      if (message.messageId) stored.push(message.id);
      await book(db, message);
    }, { concurrency, logger });
    // Each start has the ids of its later polls. Its first poll has the records that have run before.
    for (const polls of [["m1"], ["m2"], ["m3", "m4"]]) {
      const [partition] = broker.partitions;
      partition.committed = -1; // as if the process had crashed before its first commit
      const service = new Service(t, consumer, broker.options);
      await service.until(() => partition.committed === (partition.records.length || -1));
      for (const id of polls) {
        broker.send(0, [{ id }]);
        await service.until(async () => partition.committed === partition.records.length && (await ledger()).includes(id));
      }
      await service.stop();
    }
    assert.deepEqual([await ledger(), stored], [["m1", "m2", "m3", "m4"], ["m3"]]);
    assert.equal(logger.lines.filter((it) => it.includes("the third start at the record orders-0@0")).length, 1);
  });

  test(`with finishOnStop, a job also finishes what its third start has stored, with a concurrency of ${concurrency}`, async (t) => {
    const [broker, logger] = [await Broker.start(t), memoryLogger()];
    for (const ids of ["a1 last1", "a2 last2", "a3 a4 b1 last3"]) {
      broker.partitions[0].committed = -1; // each run replays the topic
      broker.send(0, records(ids));
      const service: Service = new Service(t, billing(book, { concurrency, logger }), broker.options, {
        finishOnStop: true,
        identify(message) {
          if (message.id === ids.split(" ").at(-1)) void service.stop();
          return message;
        },
      });
      await service.ended;
      assert.equal((await ledger()).length, broker.partitions[0].records.length);
    }
    assert.match(String(logger.lines), /the third start/);
  });
}

async function countTwoStarts({ options }: Broker): Promise<void> {
  const id = `${options.groupId} orders-0@0 ${TIMESTAMP} `;
  await pool.query("SELECT inbox.inbox_claim('billing: starts', $1::text || it) FROM generate_series(1, 2) AS it", [id]);
}

test("an override of processBatch also sees the records of a third start", async (t) => {
  class Filter extends Consumer {
    override processBatch(given: readonly Message[]): Promise<Outcome[]> {
      return super.processBatch(given.filter((it) => it.id !== "theirs").map((it) => ({ ...it, id: `our ${it.id}` })));
    }
  }
  const [broker, wereStored] = [await Broker.start(t), [] as boolean[]];
  const consumer = new Filter(pool, "billing", async (db, message) => {
    wereStored.push(message.messageId !== undefined);
    await book(db, message);
  }, { logger: memoryLogger() });
  broker.send(0, records("theirs a1"));
  await countTwoStarts(broker);
  await booked(new Service(t, consumer, broker.options), 1);
  assert.deepEqual([await ledger(), wereStored], [["our a1"], [true]]);
});

test("an override that passes its messages to another consumer gets whole polls at a third start", async (t) => {
  const [broker, sizes, other] = [await Broker.start(t), [] as number[], billing(book)];
  class Router extends Consumer {
    override processBatch(given: readonly Message[]): Promise<Outcome[]> {
      sizes.push(given.length);
      return other.processBatch(given);
    }
  }
  broker.send(0, records("a1 a2"));
  await countTwoStarts(broker);
  const service = new Service(t, new Router(pool, "billing", book, { logger: memoryLogger() }), broker.options);
  await booked(service, 2);
  assert.deepEqual(sizes, [2]);
});

type Options = ConstructorParameters<typeof Consumer>[3];

/** Runs a job at its third start. Its workers get only the first record, because that waits for the stop. */
async function runJob(t: TestContext, ids: string, options: Options, handle: (message: Message) => Promise<unknown>): Promise<string> {
  const [broker, logger] = [await Broker.start(t), memoryLogger()];
  let release = (): void => {};
  const stopped = new Promise<void>((resolve) => (release = resolve));
  broker.send(0, records(ids));
  await countTwoStarts(broker);
  const consumer = billing(async (db, message) => {
    await stopped;
    await handle(message);
    await book(db, message);
  }, { ...options, logger });
  const service = new Service(t, consumer, broker.options, { finishOnStop: true });
  await service.until(() => broker.partitions[0].committed === ids.split(" ").length);
  const ended = service.stop();
  release();
  await ended;
  return String(logger.lines);
}

test("a job ends after its third start although some messages are always due", async (t) => {
  const log = await runJob(t, "x1 y1 a1 a2 a3 a4", {}, async ({ context }) => {
    if (context !== "a") await sleep(200).then(() => Promise.reject(new Postpone(0)));
  });
  assert.deepEqual(await ledger(), ["a1", "a2", "a3", "a4"]);
  assert.doesNotMatch(log, /could not finish/);
});

test("a job warns of stored records that outlast its timeout, and gives them back", async (t) => {
  const log = await runJob(t, "a1 a2", { shutdownTimeoutMs: 2000 }, async ({ id }) => id === "a2" && new Promise(() => {}));
  assert.match(log, /could not finish the stored records/);
  assert((await column("SELECT id FROM inbox.inbox_poll('billing')")).includes("a2"));
});

test("a message has its record's timestamp, also on a retry", async (t) => {
  const [broker, seen] = [await Broker.start(t), [] as unknown[]];
  broker.send(0, [{ id: "m", headers: { kafka_timestamp: "the producer's" } }]);
  const consumer = billing(async (_, { headers, attempts }) => {
    seen.push(headers?.kafka_timestamp);
    assert.equal(attempts, 1);
  }, { backoffMs: 0 });
  await new Service(t, consumer, broker.options).until(() => seen.length === 2);
  assert.deepEqual(seen, [String(TIMESTAMP), String(TIMESTAMP)]);
});

test("the offset passes a transaction's marker, but only behind finished records", async (t) => {
  const broker = await Broker.start(t);
  let release = (): void => {};
  const released = new Promise<void>((resolve) => (release = resolve));
  t.after(release);
  broker.send(0, records("a1"));
  const service = new Service(t, billing(() => released, { concurrency: 2 }), broker.options);
  await service.until(() => broker.partitions[0].fetched === 1);
  broker.send(0, [{ id: "marker", isMarker: true }]);
  await service.until(() => broker.partitions[0].fetched === 2);
  await afterHeartbeats(service, broker);
  assert.equal(broker.committed[0], -1);
  release();
  await service.until(() => broker.committed[0] === 2);
});

for (const isWrapped of [false, true]) {
  const name = isWrapped ? "a wrapper of query sees each BEGIN" : "BEGIN shares the take's round trip";
  test(`in a backlog, ${name}, and a failure is rolled back`, async (t) => {
    t.mock.method(performance, "now", () => 0); // on a busy machine, a connection would seem idle
    const [broker, own] = [await Broker.start(t), new pg.Pool({ connectionString, max: 2 })];
    t.after(() => void own.end());
    const counts = { trips: 0, statements: 0 };
    own.on("connect", (client) => {
      client.connection.on("readyForQuery", () => counts.trips++).on("commandComplete", () => counts.statements++);
      if (isWrapped) client.query = client.query.bind(client);
    });
    const seen: (typeof counts)[] = [];
    const consumer = new Consumer(own, "billing", async (db, message) => {
      seen.push({ ...counts });
      await book(db, message);
      assert.notEqual(message.id, "a6");
    }, { concurrency: 2 });
    t.mock.method(consumer, "work", async () => {}); // so that only tasks send statements
    broker.send(0, records("a1 a2 a3 a4 a5 a6 b1"));
    const service = new Service(t, consumer, broker.options);
    await booked(service, 6);
    assert.deepEqual([seen[4].trips - seen[3].trips, seen[4].statements - seen[3].statements], [isWrapped ? 5 : 4, 5]);
    assert.deepEqual(await ledger(), ["a1", "a2", "a3", "a4", "a5", "b1"]);
  });
}
