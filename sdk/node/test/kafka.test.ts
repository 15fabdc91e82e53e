// What consume() does without a broker. tests/kafka has the cases with one.

import assert from "node:assert/strict";
import { once } from "node:events";
import { cp, mkdtemp, realpath, rm, symlink } from "node:fs/promises";
import { createServer, type AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { Permanent, Postpone, type Consumer, type Message } from "sequential-inbox";
import { consume, type Identify, type KafkaOptions } from "sequential-inbox/kafka";
import { internal } from "./internals.js";
import { billing, book, column, ledger, memoryLogger, node, pool, until } from "./support.js";

const [{ Polls }, { Offsets }, { pollSize }, { assignerFor }, { Topics }] =
  ["kafka/polls", "kafka/offsets", "kafka/settings", "kafka/assigner", "kafka/topics"].map(internal);

const options: KafkaOptions = { clientId: "shop", groupId: "shop", bootstrapBrokers: ["broker.invalid"] };
const running = new AbortController().signal;

/** `deliver` returns whether all records were acknowledged. */
function pollsOf(consumer: Consumer, identify?: Identify): { deliver(records: object[], stop: AbortSignal): Promise<boolean>; cancel(): void } {
  const offsets = new Offsets();
  const polls = new Polls(consumer, identify, offsets, { group: "shop", halt: running, fail: assert.ifError });
  return {
    async deliver(records, stop) {
      await polls.deliver(records.map((it) => ({ record: it, ticket: offsets.read(it) })), stop);
      return offsets.unfinished === 0;
    },
    cancel: () => polls.cancel(),
  };
}

function record(offset: number, value: string, ...ids: string[]): object {
  const headerEntries = ids.map((id) => [Buffer.from("id"), Buffer.from(id)]);
  return { topic: "orders", partition: 3, offset: BigInt(offset), key: Buffer.alloc(0), value: Buffer.from(value), headerEntries };
}

test("settings that would lose records, or deliver wrong ones, are refused", async () => {
  const refused = [
    { autocommit: true }, { autocommit: 5000 }, { isolationLevel: 0 }, { mode: "latest" }, { mode: "earliest" }, { offsets: [] },
    { maxFetches: 1 }, { deserializers: {} }, { registry: {} }, { beforeDeserialization() {} }, { fallbackMode: "EARLIEST" },
  ];
  for (const it of refused) {
    const call = consume(billing(book), { ...options, ...it } as KafkaOptions, ["orders"], { signal: AbortSignal.abort() });
    await assert.rejects(call, new RegExp(`^RangeError: .*${Object.keys(it)[0]} (is refused: |must be)`));
  }
});

test("the call needs a broker", async () => {
  for (const bootstrapBrokers of [undefined, [], [""]]) {
    const call = consume(billing(book), { ...options, bootstrapBrokers } as KafkaOptions, ["orders"], { signal: AbortSignal.abort() });
    await assert.rejects(call, /bootstrapBrokers must name a broker/);
  }
  const fromToml = Object.assign(Object.create(null), { host: "broker.invalid", port: 9092 });
  await consume(billing(book), { ...options, bootstrapBrokers: [fromToml] }, ["orders"], { signal: AbortSignal.abort() });
});

test("each partition goes to one member that reads its topic, round robin", () => {
  const members = new Map(Object.entries({ x: { topics: ["a", "b", "c"] }, y: { topics: ["a", "b", "c", "d"] } }));
  const topics = new Map(Object.entries({ a: 1, b: 1, c: 3, d: 2 }).map(([name, partitionsCount]) => [name, { partitionsCount }]));
  const shares: { assignments: Map<string, { topic: string; partitions: number[] }> }[] =
    assignerFor({}, options, new Topics(["a"])).partitionAssigner("x", members, new Set(["a", "b", "c"]), { topics });
  const dealt = shares.map((it) => [...it.assignments.values()].map(({ topic, partitions }) => `${topic} ${partitions}`));
  assert.deepEqual(dealt, [["a 0", "c 0,2"], ["b 0", "c 1", "d 0,1"]]);
});

test("an application's own assigner stays, and so does the broker's", () => {
  for (const it of [{ partitionAssigner() {} }, { groupProtocol: "consumer" }]) assert.deepEqual(assignerFor({}, it), {});
});

test("without the Kafka client, the package loads, and consume() says what to install", async (t) => {
  const folder = await mkdtemp(join(tmpdir(), "no-kafka-"));
  t.after(() => rm(folder, { recursive: true }));
  await cp("../node_modules/sequential-inbox", join(folder, "node_modules/sequential-inbox"), { recursive: true });
  await symlink(await realpath("../node_modules/pg"), join(folder, "node_modules/pg"));
  const child = node("-e", `
    const load = require("node:module").createRequire(${JSON.stringify(join(folder, "main.js"))});
    const consumer = new (load("sequential-inbox").Consumer)(new (load("pg").Pool)(), "orders", async () => {});
    load("sequential-inbox/kafka").consume(consumer, ${JSON.stringify(options)}, ["orders"]).catch((error) => console.log(error.message));`);
  assert.match(await text(child.stdout), /npm install @platformatic\/kafka@2/);
});

test("the size of a poll follows from the consumer's options", () => {
  const given = [[1, 400, false], [20, 1, false], [20, 16, false], [100, 16, false], [900, 2, false], [500, 4, true], [200, 4, true]];
  const sizes = given.map(([batchSize, concurrency, isBulk]) => pollSize({ batchSize, concurrency, isBulk }));
  assert.deepEqual(sizes, [100, 100, 320, 500, 900, 500, 200]);
});

test("identify gets the record's message, and can change only what identifies it", async () => {
  const seen: unknown[] = [];
  const see = ({ id, context, type, position, payload, headers }: Message): unknown =>
    seen.push([id, context, type, position, String(payload), headers?.kafka_record]);
  const polls = pollsOf(billing(async (_, message) => see(message)), async (message) => {
    see(message);
    message.payload?.fill("x");
    return { id: 7, type: "placed", position: 2n, headers: {} };
  });
  assert(await polls.deliver([record(9, "{}", "copied", "own")], running));
  assert.deepEqual(seen, [["own", null, "orders", undefined, "{}", "orders-3@9"], ["7", undefined, "placed", "2", "{}", "orders-3@9"]]);
});

const badContent: [string, Identify][] = [
  ["SyntaxError", (message) => JSON.parse(String(message.payload))],
  ["RangeError", (message) => ({ id: message.payload!.readBigInt64BE() })],
  ["Permanent", () => Promise.reject(new Permanent("secret"))],
  ["Error", () => Promise.reject(new Error("wrapped", { cause: new SyntaxError("secret") }))],
  ["TypeError", () => ({ id: 1.5 })],
];

test("bad content makes one dead letter, and the other records run", async () => {
  const logger = memoryLogger();
  for (const [offset, [, identify]] of badContent.entries()) {
    const polls = pollsOf(billing(book, { logger }), (message) => (message.id === "bad" ? identify(message) : message));
    const records = [record(offset, "secret", "bad"), record(99, "{}", `good ${offset}`)];
    for (const _ of ["delivery", "redelivery"]) assert(await polls.deliver(records, running));
  }
  const dead = "SELECT concat_ws(' ', headers ->> 'kafka_record', headers ->> 'identity_error', encode(payload, 'escape'))";
  const expected = badContent.map(([name], offset) => `orders-3@${offset} ${name} secret`);
  assert.deepEqual(await column(`${dead} FROM inbox.sequenced_message ORDER BY id`), expected);
  assert.deepEqual(await column("SELECT count(*)::int FROM inbox.inbox_dead_letters"), [badContent.length]);
  assert.equal((await ledger()).length, badContent.length);
  assert.doesNotMatch(logger.lines.join(), /secret/);
  for (const [offset, [name]] of badContent.entries()) {
    assert(logger.lines.some((it) => it.startsWith(`billing: identify has refused the record orders-3@${offset} with ${name}`)));
  }
});

test("the log has the stack of identify, but no text that looks like one", async () => {
  const logger = memoryLogger();
  const polls = pollsOf(billing(book, { logger }), (message) => Promise.reject(new SyntaxError(String(message.payload))));
  assert(await polls.deliver([record(0, "{\n    at secret\n    at secret", "m")], running));
  assert.match(logger.lines.join(), /SyntaxError\n +at .*kafka\.test\.js/);
  assert.doesNotMatch(logger.lines.join(), /secret/);
});

test("the log names a record for which identify finds no id", async () => {
  const logger = memoryLogger();
  const polls = pollsOf(billing(book, { logger }), (message) => ({ ...message, id: JSON.parse(String(message.payload)).typo }));
  assert(await polls.deliver([record(0, "{}", "m")], running));
  assert.match(logger.lines.join(), /the record orders-3@0 has no id: .*identify/);
});

test("any other error of identify repeats the record, and skips nothing", async (t) => {
  const registry = createServer((socket) => socket.once("data", () => socket.destroy())).listen(0, "127.0.0.1");
  t.after(() => registry.close());
  await once(registry, "listening");
  const failures = [
    () => fetch(`http://127.0.0.1:${(registry.address() as AddressInfo).port}`),
    () => pool.query("SELECT 1 / 0").catch((cause) => Promise.reject(new TypeError("secret", { cause }))),
    () => Promise.reject(new Error("secret")),
    () => Promise.reject(new TypeError("secret", { cause: new Postpone(0) })),
  ];
  const logger = memoryLogger();
  await Promise.all(failures.map(async (failOnce, index) => {
    const left = [failOnce];
    const polls = pollsOf(billing(book, { logger }), async (message) => (await left.pop()?.(), message));
    assert(await polls.deliver([record(index, "{}", `m${index}`)], running));
  }));
  assert.deepEqual((await ledger()).sort(), ["m0", "m1", "m2", "m3"]);
  assert.equal(logger.lines.filter((it) => /identify for the record orders-3@\d will be repeated after \w+$/m.test(it)).length, 4);
});

test("an identify without a result makes no dead letter", async () => {
  const polls = pollsOf(billing(book, { logger: memoryLogger() }), () => undefined as never);
  assert.equal(await polls.deliver([record(0, "{}", "m")], AbortSignal.abort()), false);
  assert.deepEqual(await column("SELECT id FROM inbox.inbox_messages"), []);
});

test("after the stop, a poll finishes, but is not repeated", async () => {
  assert.equal(await pollsOf(billing(book)).deliver([record(0, "{}", "m")], AbortSignal.abort()), true);
  const failing = Object.assign(billing(book), { processBatch: () => Promise.reject(new Error("an outage")) });
  assert.equal(await pollsOf(failing).deliver([record(1, "{}", "n")], AbortSignal.abort()), false);
});

test("a cancelled poll is not acknowledged and uses no attempt, and the consumer stays usable", async () => {
  const isSleeping = "EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep')";
  const hangs = ["SELECT pg_sleep(3600)"];
  const consumer = billing((db, message) => db.query(hangs.pop() ?? "").then(() => book(db, message)));
  const polls = pollsOf(consumer);
  const delivered = polls.deliver([record(0, "{}", "m")], running);
  await until(isSleeping);
  polls.cancel();
  assert.equal(await delivered, false);
  await until(`NOT ${isSleeping}`);
  assert.equal(await consumer.process({ id: "m" }), "processed");
});
