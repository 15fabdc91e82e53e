// Bulk handlers. The conformance suite has their failures.

import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { bulk, Permanent, Postpone, type Delivery, type Handler, type Message } from "sequential-inbox";
import { internal } from "./internals.js";
import { billing, book, INSERT, ledger, memoryLogger, pool } from "./support.js";

const messages = (length: number, from = 0): Delivery[] => Array.from({ length }, (_, index) => ({ id: from + index }));

const bookLength: Handler<Message[]> = (db, list) => db.query(INSERT, [list.length]);

test("a wrong handler is refused by the compiler, and by bulk() if it would not run", () => {
  // @ts-expect-error
  billing(bookLength);
  // @ts-expect-error
  bulk(book);
  // @ts-expect-error
  assert.throws(() => bulk(async function* () { yield; }), /must be an async function/);
});

for (const [count, options, lengths] of [
  [5, { batchSize: 2, concurrency: 4 }, [1, 2, 2]],
  [199, { concurrency: 4 }, [199]],
  [250, { concurrency: 4 }, [125, 125]],
] as const) {
  test(`${count} messages with the options ${JSON.stringify(options)} make lists of ${lengths}`, async () => {
    await billing(bulk(bookLength), options).processBatch(messages(count));
    assert.deepEqual((await ledger()).map(Number).sort((a, b) => a - b), lengths);
  });
}

test("a list ends before its payloads exceed 4 MiB, and a larger message runs by itself", async () => {
  await billing(bulk(bookLength)).processBatch([2, 2, 5, 1, 1].map((mib, id) => ({ id, payloadText: "é".repeat(mib * 2 ** 19) })));
  assert.deepEqual(await ledger(), ["2", "1", "2"]);
});

test("a suspect, polled messages and new ones never share a list", async () => {
  const consumer = billing(bulk(bookLength));
  await consumer.put({ id: "suspect" });
  await pool.query("SELECT inbox.inbox_poll('billing', lease => '0')");
  const suspects = await consumer.poll(10);
  for (const message of messages(2)) await consumer.put(message);
  await consumer.processBatch([...suspects, ...(await consumer.poll(10)), ...messages(3, 2)]);
  assert.deepEqual(await ledger(), ["1", "2", "3"]);
});

test("the parts of a failed list have the messages as they were delivered", async () => {
  const seen: string[] = [];
  await billing(bulk(async (_, list) => {
    for (const { payload, headers } of list) {
      seen.push(`${payload} ${headers?.tenant}`);
      payload?.fill("x");
      delete headers?.tenant;
    }
    assert.equal(list.length, 1);
  })).processBatch([1, 2].map((id) => ({ id, payload: Buffer.from("p"), headers: { tenant: "t" } })));
  assert.deepEqual(seen, Array(4).fill("p t"));
});

test("a dispatcher can call the result of bulk() with a list or a message", async () => {
  const exported = bulk(bookLength);
  await billing(bulk((db, list) => exported(db, list))).processBatch(messages(20));
  await billing((db, message) => exported(db, message)).process({ id: "single" });
  assert.deepEqual(await ledger(), ["20", "1"]);
});

/** Processes messages of which some fail. Returns their outcomes, the length of each list, and the log. */
async function search(count: number, isBad: (message: Message) => boolean, errorOf: (bad: Message, list: Message[]) => Error) {
  const [lengths, logger] = [[] as number[], memoryLogger()];
  const outcomes = await billing(bulk(async (_, list) => {
    lengths.push(list.length);
    const bad = list.find(isBad);
    if (bad) throw errorOf(bad, list);
  }), { logger }).processBatch(messages(count));
  return { outcomes, lengths, lines: logger.lines };
}

const WITHOUT_HINT = [16, 2, 2, 2, 1, 1, 2, 2, 2, 2, 2];
const hints: Record<string, [Parameters<typeof search>[2], outcome: string, lengths: number[]]> = {
  "a copy, in a cause": [(bad) => new Error("", { cause: new Postpone(1000, { about: { ...bad } }) }), "postponed", [16, 5, 1, 10]],
  "an innocent message": [(_, [about]) => new Permanent("no", { about }), "dead_letter", [16, 1, 15, 1, 14, 1, 1, 2, 1, 1, 2, 2, 2, 2, 2]],
  "its id with another type": [(bad) => new Permanent("no", { about: { ...bad, type: "other" } }), "dead_letter", WITHOUT_HINT],
  "something that is no message": [() => new Permanent("no", { about: 5 as never }), "dead_letter", WITHOUT_HINT],
};
for (const [name, [errorOf, outcome, lengths]] of Object.entries(hints)) {
  test(`only the bad message fails if its error names ${name}`, async () => {
    const found = await search(16, (it) => it.id === "5", errorOf);
    assert.deepEqual(found.outcomes, Array(16).fill("processed").fill(outcome, 5, 6));
    assert.deepEqual(found.lengths, lengths);
    assert.doesNotMatch(String(found.lines), /lists fail/);
  });
}

test("if every message fails, hints at most double the transactions and the messages taken", async () => {
  const plain = (await search(40, () => true, () => new Permanent("no"))).lengths;
  await pool.query("SELECT inbox.inbox_reset()");
  const hinted = (await search(40, () => true, (about) => new Permanent("no", { about }))).lengths;
  const sum = (lengths: number[]): number => lengths.reduce((a, b) => a + b);
  assert(hinted.length <= 2 * plain.length && sum(hinted) <= 2 * sum(plain), `${hinted} against ${plain}`);
});

test("the length of lists follows the runs between failures", () => {
  const lengths = new (internal("processing/list-length").ListLength)(500);
  const after = (finished: number, hasFailed: boolean): number => {
    lengths.afterFinished(finished);
    if (hasFailed) lengths.afterFailure();
    return lengths.current;
  };
  const seen = [after(300, false), after(0, true), after(180, true), after(600, false), after(900, false), after(0, true), after(1500, false)];
  assert.deepEqual(seen, [500, 100, 90, 200, 500, 500, 500]);
  for (let count = 0; count < 20; count++) lengths.afterFailure();
  assert.equal(lengths.current, 80);
});

test("an error with a hint keeps its cause, and does not print the message", () => {
  const error = new Permanent("no", { cause: "why", about: { id: "m", payloadText: "secret" } });
  assert.equal(error.cause, "why");
  assert.doesNotMatch(inspect(error, { showHidden: true }), /secret/);
});

test("lists that fail without a bad message are logged once for each SQLSTATE", async () => {
  let condition = "deadlock_detected";
  const logger = memoryLogger();
  const consumer = billing(bulk(async (db, list) => list.length > 1 && db.query(`DO 'BEGIN RAISE ${condition}; END'`)), { logger });
  await consumer.processBatch(messages(2));
  condition = "cardinality_violation";
  await consumer.processBatch(messages(10, 2));
  assert.deepEqual(logger.lines, ["40P01", "21000"].map((it) => `billing: lists fail although each of their messages succeeds: ${it}`));
});
