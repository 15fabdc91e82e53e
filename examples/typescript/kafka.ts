// A Kafka consumer that reserves stock for 16 orders at once, in batches, with the tables of the Spring example.
//
//     DATABASE=postgres://localhost/shop BROKERS=localhost:9092 TOPIC=orders node kafka.js [OPTION=VALUE…]
//
// The options are those of @platformatic/kafka, such as groupId=orders or sessionTimeout=6000. That library reads
// records that are compressed with zstd only on Node 22.15 or later.

import { addAbortSignal } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import * as Kafka from "@platformatic/kafka";
import pg from "pg";
import { Consumer, Permanent, stopOnSignal, type Delivery, type Message } from "sequential-inbox";

type KafkaRecord = Kafka.Message<Buffer | undefined, Buffer | undefined, Buffer, Buffer | undefined>;

const MAX_RECORDS = 500;
/** A stop waits for processBatch(), so a call gets only the records that fit this time at the last pace. */
const CALL_MS = 2000;

function skuOf(payload: Buffer): unknown {
  try {
    return JSON.parse(payload.toString()).sku;
  } catch {
    return undefined;
  }
}

async function reserve(db: pg.PoolClient, message: Message): Promise<void> {
  if (!message.payload) return; // a tombstone
  const sku = skuOf(message.payload);
  if (!Number.isInteger(sku)) throw new Permanent("no item");
  await db.query("UPDATE stock SET available = available - 1 WHERE sku = $1", [sku]);
  await db.query("INSERT INTO reservation (sku, message_id, order_id) VALUES ($1, $2, $3)", [sku, message.id, message.context]);
}

/** Without the header `id`, a record becomes a dead letter. Without a key, it is deduplicated but not ordered. */
function read({ key, value, topic, partition, offset, headers: all }: KafkaRecord): Delivery {
  const headers = Object.fromEntries([...all].filter(([, it]) => it));
  headers.kafka_record = Buffer.from(`${topic}-${partition}@${offset}`);
  return { id: headers.id ?? null, context: key?.length ? key : null, payload: value, messageKey: key, headers };
}

/** Repeats the records until the inbox has them, so that no later one overtakes them. Rejects only at the stop. */
async function deliver(records: KafkaRecord[]): Promise<void> {
  for (;;) {
    stop.throwIfAborted();
    try {
      return void (await orders.processBatch(records.map(read)));
    } catch (error) {
      const { code, name } = error as pg.DatabaseError;
      console.warn(`the batch will be repeated after ${code ?? name}`); // its text can quote the payload
      await sleep(1000, undefined, { signal: stop });
    }
  }
}

/** Commits the offsets of the last delivered records, unless a rebalance may have given their partitions away. */
async function commit(kafka: Kafka.Consumer, delivered: Map<number, KafkaRecord>): Promise<void> {
  const isOurs = ({ partition, metadata }: KafkaRecord): boolean =>
    (metadata.consumer as { generationId: number }).generationId === kafka.generationId &&
    (kafka.assignments ?? []).some((it) => it.partitions.includes(partition));
  const records = [...delivered.values()].filter(isOurs);
  if (records.length === 0) return;
  const offsets = records.map(({ topic, partition, offset }) => ({ topic, partition, offset: offset + 1n, leaderEpoch: -1 }));
  try {
    await kafka.commit({ offsets });
    for (const record of records) if (delivered.get(record.partition) === record) delivered.delete(record.partition);
  } catch (error) {
    console.warn(`Kafka: ${error}`); // at worst, the records come again as duplicates
  }
}

/** Is a member of the group until the stop, or until an error of the Kafka client. */
async function consume(kafka: Kafka.Consumer): Promise<void> {
  const failed = new AbortController();
  const delivered = new Map<number, KafkaRecord>();
  kafka.on("error", (error) => failed.abort(error));
  kafka.on("consumer:heartbeat:error", ({ error }) => failed.abort(error)); // the client sends no further heartbeat
  kafka.on("consumer:heartbeat:end", () => void commit(kafka, delivered)); // it has confirmed our generation
  // The library's autocommit would commit records as soon as they are fetched.
  const stream = await kafka.consume({ topics: [TOPIC], mode: "committed", fallbackMode: "earliest", autocommit: false });
  let limit = 1;
  try {
    for await (const first of addAbortSignal(AbortSignal.any([stop, failed.signal]), stream)) {
      const records: KafkaRecord[] = [first];
      while (records.length < limit && stream.readableLength > 0) records.push(stream.read());
      const start = performance.now();
      await deliver(records);
      limit = Math.min((records.length * CALL_MS) / (performance.now() - start), MAX_RECORDS);
      for (const record of records) delivered.set(record.partition, record);
    }
  } finally {
    if (stop.aborted) await commit(kafka, delivered);
  }
}

/** After an error, a new client goes on from the committed offsets. */
async function consumeUntilStop(): Promise<void> {
  const given = process.argv.slice(2).map((it) => it.split(/=(.*)/));
  const options = Object.fromEntries(given.map(([name, value]) => [name, /^\d+$/.test(value) ? Number(value) : value]));
  while (!stop.aborted) {
    const kafka = new Kafka.Consumer({ clientId: "orders", groupId: "orders", bootstrapBrokers: BROKERS.split(","), maxWaitTime: 500, ...options });
    await consume(kafka).catch(async (error) => {
      if (stop.aborted) return;
      console.warn(`Kafka: ${error.cause ?? error}`);
      await sleep(1000);
    });
    const problem = await new Promise((resolve) => kafka.close(true, resolve));
    if (problem) console.warn(`Kafka: ${problem}`);
  }
}

const { DATABASE, BROKERS = "localhost:9092", TOPIC = "orders" } = process.env;
// 16 contexts at once, 4 workers, and their poll
const pool = new pg.Pool({ connectionString: DATABASE, max: 21, connectionTimeoutMillis: 5000 });
const orders = new Consumer(pool, "orders", reserve, { concurrency: 16, batchSize: 50, timeoutMs: 20_000 });
const stop = stopOnSignal();
await Promise.all([orders.work(4, stop), consumeUntilStop()]);
await pool.end();
