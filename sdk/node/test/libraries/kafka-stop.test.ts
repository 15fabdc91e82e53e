// What consume() does at its stop with the records that it has read (K1).

import assert from "node:assert/strict";
import { test } from "node:test";
import { billing, book, column, ledger } from "../support.js";
import { Broker } from "./broker.js";
import { booked, Holding, records } from "./scenes.js";
import { Service } from "./service.js";

const UNFINISHED = "warn billing: finishOnStop could not finish all records, and leaves some to Kafka: ";
const finishOnStop = true;

/** Keeps the lines about records that are left to Kafka, with their levels. */
class Logger {
  readonly lines: string[] = [];

  info(line: string): void {
    if (line.includes("to Kafka")) this.lines.push(`info ${line}`);
  }

  warn(line: string): void {
    if (line.includes("to Kafka")) this.lines.push(`warn ${line}`);
  }
}

test("the default stop logs how many records it leaves", async (t) => {
  const [broker, holding, logger] = [await Broker.start(t), new Holding(t), new Logger()];
  broker.send(0, records("a1! a2 a3 b1"));
  const service = new Service(t, billing(holding.handle, { concurrency: 2, logger }), broker.options);
  await service.until(() => holding.started.length === 2);
  await Promise.all([service.stop(), holding.release()]);
  assert.deepEqual([(await ledger()).sort(), broker.committed[0]], [["a1!", "b1"], 1]);
  assert.deepEqual(logger.lines, ["info billing: records that were read but not finished are left to Kafka: 2"]);
});

test("with finishOnStop, a job that stops at its last record finishes all", async (t) => {
  const [broker, holding, logger] = [await Broker.start(t), new Holding(t), new Logger()];
  broker.send(0, records("a1! a2 a3 last"));
  const service = new Service(t, billing(holding.handle, { concurrency: 2, logger }), broker.options, { finishOnStop });
  await booked(service, 1);
  await Promise.all([service.stop(), holding.release()]);
  assert.deepEqual([await ledger(), broker.committed[0], logger.lines], [["last", "a1!", "a2", "a3"], 4, []]);
});

for (const concurrency of [1, 2]) {
  test(`finishOnStop identifies the rest of its poll, and reads no more, with a concurrency of ${concurrency}`, async (t) => {
    const broker = await Broker.start(t);
    let isDown = true;
    broker.send(0, records("a1 a2 a3"));
    const service = new Service(t, billing(book, { concurrency }), broker.options, {
      finishOnStop,
      identify: (message) => (isDown && message.id === "a2" ? Promise.reject(new Error("the registry is down")) : message),
    });
    await booked(service, 1);
    const stopped = service.stop();
    broker.send(0, records("a4"));
    isDown = false;
    await stopped;
    assert.deepEqual([await ledger(), broker.committed[0]], [["a1", "a2", "a3"], 3]);
  });
}

test("the shutdown timeout ends finishOnStop with a warning", async (t) => {
  const [broker, holding, logger] = [await Broker.start(t), new Holding(t), new Logger()];
  broker.send(0, records("a1! a2"));
  const consumer = billing(holding.handle, { concurrency: 2, shutdownTimeoutMs: 50, logger });
  const service = new Service(t, consumer, broker.options, { finishOnStop });
  await service.until(() => holding.started.length > 0);
  await service.stop();
  assert.deepEqual([await column("SELECT id FROM inbox.inbox_messages"), broker.committed[0], logger.lines], [[], -1, [`${UNFINISHED}2`]]);
});

test("after an error, finishOnStop finishes only the running handlers", async (t) => {
  const [broker, holding, logger] = [await Broker.start(t), new Holding(t), new Logger()];
  const consumer = billing(holding.handle, { concurrency: 2, logger });
  let failWorkers: (error: Error) => void = assert.fail;
  t.mock.method(consumer, "work", () => new Promise((_, reject) => (failWorkers = reject)));
  broker.send(0, records("a1! a2 a3"));
  const service = new Service(t, consumer, broker.options, { finishOnStop });
  await service.until(() => holding.started.length > 0);
  failWorkers(new Error("the workers have failed"));
  holding.release();
  await assert.rejects(service.ended, /the workers have failed/);
  assert.deepEqual([await ledger(), broker.committed[0], logger.lines], [["a1!"], 1, [`${UNFINISHED}2`]]);
});
