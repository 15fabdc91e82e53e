// consume() never stands still without a word, and bad records hold back no other key (K1).

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { metrics } from "@opentelemetry/api";
import { MeterProvider, MetricReader } from "@opentelemetry/sdk-metrics";
import pg from "pg";
import { Consumer } from "sequential-inbox";
import { billing, book, connectionString, ledger, memoryLogger, pool } from "../support.js";
import { Broker } from "./broker.js";
import { afterHeartbeats, booked, Holding, many, records } from "./scenes.js";
import { Service } from "./service.js";

/** Until the test ends, a message whose id ends with "?" fails, and the inbox throws instead of storing it. */
async function refuse(t: TestContext, sqlstate: string): Promise<void> {
  await pool.query(`
    CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE SQLSTATE '${sqlstate}'; END $$;
    CREATE TRIGGER refuse BEFORE INSERT ON ledger FOR EACH ROW WHEN (NEW.message_id LIKE '%?') EXECUTE FUNCTION refuse();
    CREATE TRIGGER refuse BEFORE INSERT ON inbox.sequenced_message FOR EACH ROW EXECUTE FUNCTION refuse()`);
  t.after(() => pool.query("DROP FUNCTION refuse CASCADE"));
}

// There are at least as many as tasks. Only the class 22 tells the loop that an error is no outage.
for (const [sqlstate, ids] of [["22023", "x? y? z?"], ["42501", "x? y?"]]) {
  test(`records that are refused with ${sqlstate} are named, and hold back no other key`, async (t) => {
    const [broker, logger, refused] = [await Broker.start(t), memoryLogger(), records(ids)];
    broker.send(0, refused);
    await refuse(t, sqlstate);
    const service = new Service(t, billing(book, { concurrency: 2, logger }), broker.options);
    await service.until(() => logger.lines.join().includes("will be repeated"));
    broker.send(1, records("a1 b1 a2 c1"));
    await booked(service, 4);
    await service.until(() => refused.every((_, offset) => logger.lines.join().includes(`(at the record orders-0@${offset})`)));
    await service.stop();
    assert.deepEqual(broker.committed, [-1, 4]);
  });
}

test("a loop that finishes each poll names a refused record", async (t) => {
  const [broker, logger] = [await Broker.start(t), memoryLogger()];
  broker.send(0, records("a1 x? b1"));
  await refuse(t, "22023");
  const service = new Service(t, billing(book, { logger }), broker.options);
  await service.until(() => logger.lines.join().includes("will be repeated"));
  await service.stop();
  assert.match(logger.lines.join("\n"), /will be repeated after .* \(at the record orders-0@1\)/);
});

test("a record without an id does not wait for another", async (t) => {
  const [broker, holding] = [await Broker.start(t), new Holding(t)];
  broker.send(0, [...records("a1!"), { id: "", key: "a" }, { id: "", key: "b" }, { id: "" }, ...records("b1 c1")]);
  const service = new Service(t, billing(holding.handle, { concurrency: 2 }), broker.options);
  await booked(service, 1);
  holding.release();
  await service.until(() => broker.committed[0] === 6);
  assert.deepEqual(await ledger(), ["c1", "a1!"]); // b1 waits for the dead letter of its key
});

test("one warning names the bound and the oldest record", async (t) => {
  const [broker, holding, logger] = [await Broker.start(t), new Holding(t), memoryLogger()];
  const warnings = (): string[] => logger.lines.filter((it) => it.endsWith("orders-0@1"));
  broker.send(0, [...records("b1 a1!"), ...many(4999, { key: "a" })]);
  const service = new Service(t, billing(holding.handle, { concurrency: 2, leaseMs: 50, logger }), broker.options);
  await service.until(() => warnings().length > 0);
  await afterHeartbeats(service, broker); // they outlast a lease
  assert.deepEqual(warnings(), [
    "billing: reading has stopped at the bound of 5,000 unfinished records, and no message has finished for a lease: " +
      "the oldest record is orders-0@1",
  ]);
});

test("the metrics count errors while the database refuses logins", async (t) => {
  const reader = new (class extends MetricReader {
    async onForceFlush(): Promise<void> {}
    async onShutdown(): Promise<void> {}
  })();
  metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }));
  t.after(() => metrics.disable());
  const [broker, logger, own] = [await Broker.start(t), memoryLogger(), new pg.Pool({ connectionString })];
  t.mock.method(own, "connect", () => Promise.reject(new Error("the database is not currently accepting connections")));
  broker.send(0, records("a1"));
  const service = new Service(t, new Consumer(own, "billing", book, { concurrency: 2, logger }), broker.options);
  await service.until(() => logger.lines.join().includes("will be repeated"));
  const all = (await reader.collect()).resourceMetrics.scopeMetrics.flatMap((it) => it.metrics);
  const consumed = all.find((it) => it.descriptor.name === "messaging.client.consumed.messages");
  assert.deepEqual(consumed?.dataPoints.map((it) => it.attributes["inbox.outcome"]), ["error"]);
});
