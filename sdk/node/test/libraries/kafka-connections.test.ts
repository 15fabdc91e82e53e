// What consume() does if it cannot reach a broker, or if the broker does not let it in.

import assert from "node:assert/strict";
import type { LookupFunction, Socket } from "node:net";
import { test, type TestContext } from "node:test";
import { consumerFetchesChannel, type Consumer } from "@platformatic/kafka";
import type { KafkaOptions } from "sequential-inbox/kafka";
import { billing, book, ledger, memoryLogger } from "../support.js";
import { Broker, listen, optionsFor, TOPIC } from "./broker.js";
import { Service } from "./service.js";

const closeAtFirstRequest = (socket: Socket): unknown => socket.once("data", () => socket.end());

/** Returns the first lines of the log. The call must still be running after them. */
async function logOf(t: TestContext, options: KafkaOptions, count = 1): Promise<string> {
  const logger = memoryLogger();
  const service = new Service(t, billing(book, { logger }), options);
  await service.until(() => logger.lines.length >= count);
  await service.stop();
  return logger.lines.join("\n");
}

test("a connection that is closed during TLS's handshake does not end the call", async (t) => {
  const port = await listen(t, closeAtFirstRequest);
  assert.match(await logOf(t, { ...optionsFor(port), tls: {} }, 2), RegExp(`127.0.0.1:${port} failed. TLS handshake failed`));
});

test("the log names a broker that closes connections, and what to check", async (t) => {
  const port = await listen(t, closeAtFirstRequest);
  assert.match(await logOf(t, optionsFor(port)), RegExp(`Connection closed \\(127.0.0.1:${port}\\): .* tls and sasl, .* certificate`));
});

test("the log names a broker that requires TLS", async (t) => {
  const tlsAlert = Buffer.from([21, 3, 3, 0, 2, 2, 80]);
  const port = await listen(t, (socket) => socket.once("data", () => socket.end(tlsAlert)));
  const logger = memoryLogger();
  await assert.rejects(new Service(t, billing(book, { logger }), optionsFor(port)).ended, /requires TLS/);
  assert.deepEqual(logger.lines, [`billing: cannot read from Kafka: Broker requires TLS. (127.0.0.1:${port}): set the option tls`]);
});

test("endless retries reach the log, but not each of them, and keep the application's delay", async (t) => {
  const port = await listen(t, (socket) => socket.once("data", () => socket.end("this is not TLS")));
  const [logger, retryDelay] = [memoryLogger(), t.mock.fn(() => 1)];
  const service = new Service(t, billing(book, { logger }), { ...optionsFor(port), tls: {}, retries: true, retryDelay });
  await service.until(() => retryDelay.mock.callCount() >= 20);
  assert.match(logger.lines.join(), RegExp(`cannot read from Kafka: .*127.0.0.1:${port} failed`));
  assert(logger.lines.length < 4);
});

test("the log does not quote a passphrase of the wrong type", async (t) => {
  const tls = { key: "a key", passphrase: 31_415_926 as never };
  const log = await logOf(t, { ...optionsFor(await listen(t, closeAtFirstRequest)), tls });
  assert.match(log, /passphrase.* must be of type string/);
  assert.doesNotMatch(log, /31415926/);
});

test("the log does not quote the login in a broker's URL", async (t) => {
  const lookup: LookupFunction = (host, _, answer) => setImmediate(answer, new Error(`getaddrinfo ENOTFOUND ${host}`), "");
  const log = await logOf(t, { ...optionsFor(0), bootstrapBrokers: ["kafka://shop:secret@broker.invalid:9092"], tls: { lookup } });
  assert.match(log, /@broker\.invalid:9092/);
  assert.doesNotMatch(log, /secret/);
});

test("the loop is not ready if its bootstrap broker accepts connections but never answers", async (t) => {
  const [consumer, sockets] = [billing(book, { logger: memoryLogger() }), [] as Socket[]];
  const port = await listen(t, (socket) => socket.once("data", () => sockets.push(socket)));
  await consumer.put({ id: "m" });
  const service = new Service(t, consumer, optionsFor(port));
  await service.until(async () => sockets.length > 0 && (await ledger()).length > 0);
  assert.deepEqual([consumer.isAlive(), consumer.isReady()], [true, false]);
  await service.stop();
});

test("a member is no longer ready when its broker has been silent for a session", async (t) => {
  const [broker, consumer] = [await Broker.start(t), billing(book)];
  const service = new Service(t, consumer, broker.options);
  await service.until(() => consumer.isReady());
  const start = performance.now();
  const readyAfter = (ms: number): boolean => {
    const { mock } = t.mock.method(performance, "now", () => start + ms);
    const isReady = consumer.isReady();
    mock.restore();
    return isReady;
  };
  assert.deepEqual([readyAfter(0), readyAfter(45_000)], [true, false]);
});

test("a member reads a partition that it has got while the leader was dead", async (t) => {
  const [broker, logger] = [await Broker.start(t), memoryLogger()];
  broker.assigned = [];
  broker.send(1, [{ id: "m" }]);
  const service = new Service(t, billing(book, { logger }), broker.options);
  await service.until(() => broker.heartbeats > 10);
  broker.partitions[1].hasDeadLeader = true;
  broker.assigned = [1];
  await service.until(() => logger.lines.length > 0);
  broker.partitions[1].hasDeadLeader = false;
  await service.until(() => broker.committed[1] === 1);
  assert.deepEqual(await ledger(), ["m"]);
});

// Our broker does not speak the classic protocol, so the test sets the assignment as the client does after a rebalance.
test("a member reads all its partitions if the group's leader lists their topic twice", async (t) => {
  const broker = await Broker.start(t);
  let client: Consumer | undefined;
  const noteClient = (event: unknown): void => void (client = Object(event).client);
  consumerFetchesChannel.start.subscribe(noteClient);
  t.after(() => consumerFetchesChannel.start.unsubscribe(noteClient));
  const service = new Service(t, billing(book), broker.options);
  await service.until(() => client !== undefined);
  client!.assignments = [0, 1].map((it) => ({ topic: TOPIC, partitions: [it] }));
  broker.send(0, [{ id: "a" }]);
  await service.until(() => broker.committed[0] === 1);
  broker.send(1, [{ id: "b" }]);
  await service.until(() => broker.committed[1] === 1);
  assert.deepEqual(await ledger(), ["a", "b"]);
});
