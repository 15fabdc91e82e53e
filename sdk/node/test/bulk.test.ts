// Bulk handlers. The conformance suite has their failures.

import assert from "node:assert/strict";
import { test } from "node:test";
import { bulk, type Delivery, type Handler, type Message } from "sequential-inbox";
import { billing, book, INSERT, ledger, pool } from "./support.js";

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
  [502, {}, [2, 500]],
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
