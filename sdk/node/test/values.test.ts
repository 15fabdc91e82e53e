// The values that JavaScript lets a program pass or throw.

import assert from "node:assert/strict";
import type { Socket } from "node:net";
import { test } from "node:test";
import pg from "pg";
import { Consumer, Permanent, Postpone, type Message } from "sequential-inbox";
import { billing, book, column, drain, lastError, ledger, pool, poolFor } from "./support.js";

test("a field of the wrong type is refused before any SQL", async () => {
  const unused = new pg.Pool();
  const consumer = new Consumer(unused, "billing", book);
  const wrong = {
    id: [2 ** 53, 1.5, NaN, {}, true],
    context: [2 ** 53, []],
    type: [1],
    payload: ["text", {}],
    payloadText: [{}, 1, Buffer.from("m")],
    messageKey: ["text"],
    headers: ["{}", [], { sent: new Date() }],
  };
  for (const [field, values] of Object.entries(wrong)) {
    for (const message of values.map((value) => ({ id: "m", [field]: value }))) {
      await assert.rejects(consumer.process(message), new RegExp(`Error: ${field} must be`));
      await assert.rejects(consumer.processBatch([{ id: "valid" }, message]), new RegExp(`Error: ${field} must be`));
      await assert.rejects(consumer.put(message), new RegExp(`Error: ${field} must be`));
    }
  }
  await assert.rejects(consumer.processBatch({ id: "m" } as never), /must be an array/);
  assert.equal(unused.totalCount, 0);
});

test("a wrong option is refused when it is given", async () => {
  const wrong = {
    maxAttempts: [0, 1.5, "3"],
    backoffMs: [-1, NaN],
    leaseMs: [0, Infinity],
    timeoutMs: [0, 2 ** 31],
    batchSize: [0, 4.5, 10_001],
    concurrency: [0, 4.5, 10_001],
    pollIntervalMs: [0, "1"],
    shutdownTimeoutMs: [-1, NaN],
    isolation: ["snapshot", "SERIALIZABLE; SELECT"],
    schema: [""],
    logger: [{}, console.log],
  };
  for (const [option, values] of Object.entries(wrong)) {
    for (const value of values) assert.throws(() => billing(book, { [option]: value }), new RegExp(`${option} must`));
  }
  for (const concurrency of [0, 1.5, NaN]) await assert.rejects(billing(book).work(concurrency), /concurrency must/);
  assert.throws(() => new Postpone(NaN), /delay must/);
});

test("numbers and bigints are the same ids as their text", async () => {
  for (const id of [0, "0", 0n, 2n ** 64n, "18446744073709551616"]) await billing(book).process({ id });
  assert.deepEqual(await ledger(), ["0", "18446744073709551616"]);
});

test("a view of bytes and a lone surrogate are stored unchanged", async () => {
  const seen: unknown[] = [];
  const consumer = billing(async (_, message) => seen.push(message.payload?.toString("hex")));
  await consumer.put({ id: "view", context: "c", payload: new Uint8Array([1, 2, 3]).subarray(1) });
  await consumer.put({ id: "surrogate", context: "c", payloadText: "\udfff🙂" });
  await drain(consumer);
  assert.deepEqual(seen, ["0203", "edbfbff09f9982"]);
});

test("a bad position is a dead letter, in each call", async () => {
  await pool.query("SELECT inbox.inbox_declare_sequence('positions', ordering => 'position')");
  const consumer = new Consumer(pool, "positions", book, { batchSize: 50 });
  const bad = ["", "first", "1.0", "\u00a01", 1.5, NaN, 2 ** 53, 2n ** 63n, Buffer.from([0xff]), {} as never, 0];
  const messages = (call: string) => bad.map((position, n) => ({ id: `${call}-${n}`, context: `${call}-${n}`, position }));
  for (const message of messages("process")) assert.equal(await consumer.process(message), "dead_letter");
  for (const message of messages("put")) await consumer.put(message);
  const outcomes = await consumer.processBatch([...messages("batch"), { id: "good", context: "c", position: Buffer.from(" 1") }]);
  assert.deepEqual(outcomes, [...bad.map(() => "dead_letter"), "processed"]);
  const dead = "SELECT count(*)::int FROM inbox.inbox_messages WHERE status = 'dead' AND last_error LIKE '%position must%'";
  assert.deepEqual([await column(dead), await ledger()], [[3 * bad.length], ["good"]]);
});

test("keys and headers can be bytes, and the handler sees the same text at each attempt", async () => {
  const bytes = (text: string): Buffer => Buffer.from(text);
  const seen: unknown[] = [];
  const consumer = billing(async (_, { id, context, type, headers, attempts }) => {
    seen.push({ id, context, type, headers });
    assert.equal(attempts, 1);
  }, { backoffMs: 0 });
  const values = { text: bytes("é\ufffd"), binary: new Uint8Array([0xff, 0]), twice: [bytes("a"), "b"] };
  const asMap = new Map(Object.entries(values).map(([name, it]) => [bytes(name), it]));
  for (const [id, headers] of [["object", values], ["map", asMap]] as const) {
    assert.equal(await consumer.process({ id: bytes(id), context: Buffer.from([0xfe]), type: bytes("paid"), headers }), "retry");
    await drain(consumer);
    const expected = { id, context: "\\xfe", type: "paid", headers: { text: "é\ufffd", binary: "\\xff00", twice: ["a", "b"] } };
    assert.deepEqual(seen.splice(0), [expected, expected]);
  }
  for (const id of [Buffer.from([0xfe]), Buffer.from([0xff]), bytes("a\0"), "a\0"]) await billing(book).process({ id });
  assert.deepEqual(await ledger(), ["\\xfe", "\\xff", "\\x6100"]);
});

test("a poll receives a text payload once, and gives it as text and as bytes", async (t) => {
  const single = poolFor(t, { max: 1, idleTimeoutMillis: 0 });
  let socket!: Socket;
  single.on("connect", (client) => (socket = client.connection.stream as Socket));
  const consumer = new Consumer(single, "billing", book);
  const texts = ["\ufeffé".repeat(20_000), "", null];
  for (const [id, payloadText] of texts.entries()) await consumer.put({ id, payloadText });
  const before = socket.bytesRead;
  const polled = (await consumer.poll(3)).sort((a, b) => Number(a.id) - Number(b.id));
  assert(socket.bytesRead - before < 110_000, `${socket.bytesRead - before} bytes for a payload of 100,000`);
  assert.deepEqual(polled.map((it) => [it.payloadText, it.payload]), texts.map((it) => [it, it === null ? null : Buffer.from(it)]));
});

test("every number is a delay", async () => {
  for (const delay of [1e-7, 0.5, 1e21, -Infinity, Infinity]) {
    assert.equal(await billing(() => Promise.reject(new Postpone(delay))).process({ id: String(delay) }), "postponed");
  }
});

test("whatever a handler throws is recorded", async () => {
  const cycle = new Error("a cycle");
  cycle.cause = new Error("of two", { cause: cycle });
  const unreadable = Object.defineProperty(new Error("its getter throws"), "cause", { get: () => assert.fail() });
  const thrown = [null, "text", 1n, Symbol("s"), { code: 40001 }, { code: {} }, { code: "\0" }, cycle, unreadable];
  for (const [id, value] of thrown.entries()) {
    assert.equal(await billing(() => Promise.reject(value)).process({ id }), "retry");
  }
  assert.deepEqual(await column("SELECT attempts FROM inbox.inbox_messages"), thrown.map(() => 1));
});

test("the outermost decision wins, also in an AggregateError", async () => {
  const conflict = Object.assign(new Error("a conflict"), { code: "40001" });
  const outcomes = [
    [new AggregateError([new Error("other"), new Permanent("refused")]), "dead_letter"],
    [new Permanent("refused", { cause: new Postpone(1) }), "dead_letter"],
    [new Permanent("refused", { cause: conflict }), "dead_letter"],
    [Object.assign(new Postpone(1), { cause: new Permanent("refused") }), "postponed"],
  ] as const;
  for (const [id, [error, outcome]] of outcomes.entries()) {
    assert.equal(await billing(() => Promise.reject(error)).process({ id }), outcome);
  }
});

test("last_error has each error of a group, but not their other properties", async () => {
  const request = Object.assign(new Error("status 503"), { config: { authorization: "secret" } });
  await billing(() => Promise.any([Promise.reject(request), Promise.reject("no route")])).process({ id: "m" });
  assert.match(await lastError(), /^AggregateError.*Caused by: Error: status 503\n +at .*Caused by: no route$/s);
  assert.doesNotMatch(await lastError(), /secret/);
});

test("a handler that changes its message does not change what is stored", async () => {
  const consumer = billing(async (_, message) => {
    Object.assign(message, { id: "other", payloadText: "other" });
    throw new Error("after the change");
  }, { backoffMs: 0 });
  await consumer.process({ id: "m", payloadText: "{}" });
  assert.deepEqual((await consumer.poll(1)).map((it) => [it.id, it.payloadText]), [["m", "{}"]]);
});

const NEW = Buffer.from("new");
const changes: [Partial<Message>, expected: string | null][] = [
  [{}, "old"],
  [{ payload: NEW }, "new"],
  [{ payloadText: "new" }, "new"],
  [{ payload: NEW, payloadText: null }, "new"],
  [{ payload: undefined, payloadText: "old" }, "old"],
  [{ payload: null }, null],
];

for (const original of [{ payload: Buffer.from("old") }, { payloadText: "old" }]) {
  test(`at each attempt, a handler gets ${Object.keys(original)} as bytes, and its copy has what it has changed`, async () => {
    const seen: unknown[] = [];
    const mail = new Consumer(pool, "mail", async (_, { payload }) => seen.push(payload && String(payload)));
    let count = 0;
    const consumer = billing(async (_, message) => {
      for (const [change] of changes) {
        await mail.process({ ...message, ...change, id: count++ });
        await mail.put({ ...message, ...change, id: count++ });
        await drain(mail);
      }
      assert.equal(message.attempts, 1);
    }, { backoffMs: 0 });
    await consumer.process({ id: "m", ...original });
    await drain(consumer);
    const ofAttempt = changes.flatMap(([, it]) => [it, it]);
    assert.deepEqual(seen, [...ofAttempt, ...ofAttempt]);
  });
}

test("the pool's option binary does not garble the inbox's results", async (t) => {
  t.mock.method(performance, "now", () => 0); // a slow handler would end the batch
  const binary = poolFor(t, { binary: true } as pg.PoolConfig);
  await pool.query("SELECT inbox.inbox_declare_sequence('binary', ordering => 'position')");
  const consumer = new Consumer(binary, "binary", async () => {}, { batchSize: 4 });
  assert.deepEqual(await consumer.processBatch([1, 2, 2, 1].map((id) => ({ id }))), ["processed", "processed", "not_taken", "not_taken"]);
  await consumer.put({ id: "é", context: "c", position: 1, payloadText: "é", headers: { trace: "é" } });
  await pool.query("UPDATE inbox.sequenced_message SET attempts = 200");
  const [{ id, position, payloadText, headers, attempts, alone }] = await consumer.poll(1);
  assert.deepEqual([id, position, payloadText, headers, attempts, alone], ["é", "1", "é", { trace: "é" }, 200, false]);
});

for (const format of ["hex", "escape"]) {
  test(`the pool's type parsers do not apply to the inbox's results, with bytes in the format ${format}`, async (t) => {
    t.mock.method(performance, "now", () => 0); // a slow handler would end the batch
    const types = { getTypeParser: () => (text: string) => text };
    const raw = poolFor(t, { types, options: `-c bytea_output=${format}` });
    const seen: unknown[] = [];
    const consumer = new Consumer(raw, "billing", async (db) => seen.push((await db.query("SELECT true AS it")).rows[0].it), { batchSize: 4 });
    assert.deepEqual([await consumer.process({ id: 1 }), await consumer.process({ id: 1 })], ["processed", "not_taken"]);
    assert.deepEqual(await consumer.processBatch([1, 2, 2, 1].map((id) => ({ id }))), ["not_taken", "processed", "not_taken", "not_taken"]);
    assert.deepEqual(seen, ["t", "t"]);

    const stored = { payload: Buffer.from([0, 0xff, ...Buffer.from("\\101x")]), messageKey: Buffer.from([0xfe]), headers: { trace: "t" } };
    await consumer.put({ id: 3, ...stored });
    const [{ payload, messageKey, headers, attempts, alone }] = await consumer.poll(1);
    assert.deepEqual({ payload, messageKey, headers, attempts, alone }, { ...stored, attempts: 0, alone: false });
  });
}
