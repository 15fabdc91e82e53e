import { addAbortSignal } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import * as Kafka from "@platformatic/kafka";
import pg from "pg";
import { Consumer, stopOnSignal } from "sequential-inbox";
import { reserve } from "./handler.mjs";

const { DATABASE_URL, BROKERS, TOPIC, GROUP, KAFKA_OPTIONS = "{}" } = process.env;
const failed = new AbortController();
const stop = AbortSignal.any([stopOnSignal(), failed.signal]);
const pool = new pg.Pool({ connectionString: DATABASE_URL, max: 21, connectionTimeoutMillis: 5000 });
const orders = new Consumer(pool, "orders", reserve, { concurrency: 16, timeoutMs: 20_000, shutdownTimeoutMs: 20_000 });
// The Kafka client decodes a whole fetch at once, by default up to 50 MiB.
const options = { clientId: "shop", maxWaitTime: 500, maxBytes: 1_048_576, ...JSON.parse(KAFKA_OPTIONS) };
const kafka = new Kafka.Consumer({ ...options, groupId: GROUP, bootstrapBrokers: BROKERS.split(",") });
const delivered = new Map(); // the last record of each partition that the inbox has

function read({ key, value, headerEntries, topic, partition, offset }) {
  // Of two headers with one name, the last counts. Without an id, the record becomes a dead letter.
  const headers = Object.fromEntries([...headerEntries, ["kafka_record", `${topic}-${partition}@${offset}`]]);
  return { id: headers.id, context: key?.length ? key : null, payload: value, messageKey: key, headers };
}

async function deliver(records) {
  for (;;) {
    try {
      return await orders.processBatch(records.map(read));
    } catch (error) {
      console.warn(`the records will be repeated after ${error.code ?? error.name}`);
      await sleep(1000, undefined, { signal: stop });
    }
  }
}

async function receive() {
  // Autocommit would commit records as soon as they are fetched.
  const stream = await kafka.consume({ topics: [TOPIC], mode: "committed", fallbackMode: "earliest", autocommit: false });
  for await (const first of addAbortSignal(stop, stream)) {
    const records = [first];
    while (records.length < 100 && stream.readableLength > 0) records.push(stream.read());
    await deliver(records);
    for (const record of records) delivered.set(record.partition, record);
  }
}

// Records from before a rebalance come again as duplicates, and their offsets would set the new owner back.
async function commit() {
  const offsets = [...delivered.values()]
    .filter((it) => it.metadata.consumer.generationId === kafka.generationId)
    .filter((it) => kafka.assignments?.[0]?.partitions.includes(it.partition))
    .map(({ topic, partition, offset, leaderEpoch }) => ({ topic, partition, offset: offset + 1n, leaderEpoch }));
  if (offsets.length > 0) await kafka.commit({ offsets }).catch((error) => console.warn(`Kafka: ${error}`));
}

function fail(error) {
  if (stop.aborted) return; // the stop ends receive() with an error too
  console.error(error);
  process.exitCode = 1;
  failed.abort();
}

kafka.on("error", fail).on("consumer:heartbeat:stalled", fail).on("consumer:heartbeat:end", commit);
await Promise.all([orders.work(16, stop).catch(fail), receive().catch(fail).then(commit)]);
await Promise.all([kafka.close(true), pool.end()]);
