// After a bulk handler's lists have conflicted, consume() runs fewer of them at once (K1).

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import type pg from "pg";
import { bulk, type Message } from "sequential-inbox";
import { internal } from "../internals.js";
import { billing, column, ledger, memoryLogger } from "../support.js";
import { Broker } from "./broker.js";
import { booked, Holding, many, records } from "./scenes.js";
import { Service } from "./service.js";

const WARNING = "billing: lists have conflicted with each other, so fewer run at once for ten minutes: " +
  "let the handler lock its rows in sorted order, at READ COMMITTED";

/** A loop with four full lists, which wait for each other and then fail. A later list fails if another runs beside it. */
class Conflicting {
  readonly lengths: number[] = [];
  readonly logger = memoryLogger();
  readonly holding: Holding;
  readonly service: Service;
  /** The loop's clock hardly moves by itself. On a busy machine, a list could otherwise seem to hang. */
  time = 0;
  readonly #error: string;

  constructor(t: TestContext, broker: Broker, error: string) {
    t.mock.method(performance, "now", () => (this.time += 0.001));
    broker.send(0, many(400, {}));
    const options = { concurrency: 4, batchSize: 100, logger: this.logger };
    this.#error = error;
    this.holding = new Holding(t);
    this.service = new Service(t, billing(bulk(this.#handle), options), broker.options);
  }

  readonly #handle = async (db: pg.PoolClient, messages: readonly Message[]): Promise<unknown> => {
    const isInFirstRound = this.lengths.push(messages.length) <= 4;
    if (messages[0].id === "hangs!") return this.holding.handle(db, messages[0]);
    await this.service.until(() => this.lengths.length >= 4);
    const { rows: [{ alone }] } = await db.query("SELECT pg_try_advisory_xact_lock(1) AS alone");
    if (isInFirstRound || !alone) await db.query(`DO 'BEGIN RAISE ${this.#error}; END'`);
    return db.query("INSERT INTO ledger (message_id) SELECT unnest($1::text[])", [messages.map((it) => it.id)]);
  };
}

for (const error of ["deadlock_detected", "serialization_failure"]) {
  test(`after ${error}, the lists go back whole, and conflict no more`, async (t) => {
    const broker = await Broker.start(t);
    const { service, lengths, logger } = new Conflicting(t, broker, error);
    await service.until(() => broker.committed[0] === 400 || lengths.length > 8);
    assert.deepEqual([lengths, logger.lines], [Array(8).fill(100), [WARNING]]);
    assert.deepEqual([(await ledger()).length, await column("SELECT id FROM inbox.inbox_messages")], [400, []]);
  });
}

test("a list that hangs after a conflict holds back no other", async (t) => {
  const broker = await Broker.start(t);
  const lists = new Conflicting(t, broker, "deadlock_detected");
  const { service, holding, logger } = lists;
  await service.until(() => broker.committed[0] === 400);
  assert.deepEqual(logger.lines, [WARNING]);
  broker.send(0, records("hangs!"));
  await service.until(() => holding.started.length > 0);
  lists.time += 5000;
  broker.send(0, records("a1 b1"));
  await booked(service, 402);
  holding.release();
  await service.until(() => broker.committed[0] === 403);
});

test("no list starts beside the parts of one that has conflicted, although they take long together", async (t) => {
  const [broker, lengths] = [await Broker.start(t), [] as number[]];
  let time = 0;
  t.mock.method(performance, "now", () => (time += 0.001));
  // Two lists of 200 begin the caution, which still allows two. The third call fails, and each of its parts takes 4 seconds.
  const handle = bulk(async (db, messages) => {
    const call = lengths.push(messages.length);
    if (call <= 2) await service.until(() => lengths.length >= 2);
    if (call === 3 || call === 4) await service.until(() => lengths.length > call);
    if (call > 4) time += 4000;
    if (call <= 3) await db.query("DO 'BEGIN RAISE deadlock_detected; END'");
  });
  broker.send(0, many(600, {}));
  const service: Service = new Service(t, billing(handle, { concurrency: 2, batchSize: 200, logger: memoryLogger() }), broker.options);
  await service.until(() => broker.committed[0] === 600);
  assert.deepEqual(lengths, [...Array(4).fill(200), ...Array(8).fill(25), 200]);
});

test("only one list runs in parts, unless that hangs", () => {
  const [caution, loser] = [new (internal("scheduler/caution").Caution)(), { activeAt: 30, hasConflicted: true }];
  caution.begin(10);
  assert.deepEqual([9, 29, 31].map((takenAt) => caution.mustGiveWay(takenAt, [loser])), [false, true, false]);
});

test("parts that time out do not hold back other lists", () => {
  const [caution, waiting] = [new (internal("scheduler/caution").Caution)(), { activeAt: 10_000, hasConflicted: false, usefulMs: 0 }];
  caution.noteTransaction(waiting, 20_000, false, 30_000);
  caution.noteTransaction(waiting, 1000, true, 31_000);
  assert.equal(caution.nextListAt([waiting], 0), 15_000);
});
