// The same as service.rs.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";
import { bulk, Consumer, Permanent, Postpone } from "sequential-inbox";
import * as cloudevents from "sequential-inbox/cloudevents";
import { consume, Ignore } from "sequential-inbox/kafka";

const RESERVE = "INSERT INTO reservation (sku, message_id, order_id) SELECT * FROM unnest($1::int[], $2::text[], $3::text[])";
const { env } = process;

function identify(message) {
  console.log(`read ${message.id}.`);
  switch (message.headers.identify) {
    case "registry":
      readFileSync(env.REGISTRY_FILE);
      break;
    case "edit":
      return { ...message, payload: Buffer.from("2") };
    case "unparsable":
      throw new SyntaxError("no €", { cause: new Error("x".repeat(3000)) });
    case "permanent":
      throw new Permanent("given up");
    case "ignore":
      throw new Ignore();
    case "event":
      return cloudevents.identify(message);
  }
  return message;
}

async function reserve(db, message) {
  switch (String(message.payload)) {
    case "crash":
      return process.exit(1);
    case "hang":
      return new Promise(() => {});
    case "later":
      await sleep(200);
      throw new Postpone(0);
    default:
      return reserveAll(db, [message]);
  }
}

function reserveAll(db, list) {
  return db.query(RESERVE, [list.map((it) => String(it.payload)), list.map((it) => it.id), list.map((it) => it.context)]);
}

/** The package logs only a stop that a signal has caused. The workers get the loop's own AbortSignal. */
class ReportsStop extends Consumer {
  work(concurrency, stop) {
    stop.addEventListener("abort", () => console.log("the loop stops"));
    return super.work(concurrency, stop);
  }
}

if (env.LOG_OUTCOMES) {
  const { metrics } = createRequire(import.meta.url)("@opentelemetry/api"); // only require() reads NODE_PATH
  const counter = { add: (count, attributes) => console.log(`count=${count} inbox.outcome="${attributes["inbox.outcome"]}"`) };
  metrics.setGlobalMeterProvider({ getMeter: () => ({ createCounter: () => counter, createHistogram: () => ({ record() {} }) }) });
}

const pool = new pg.Pool({ connectionString: env.DATABASE_URL });
const orders = new ReportsStop(pool, env.CONSUMER ?? "orders", env.LIST_SIZE ? bulk(reserveAll) : reserve, {
  batchSize: Number(env.LIST_SIZE ?? 1),
  concurrency: Number(env.CONCURRENCY ?? 4),
  maxAttempts: 2,
  backoffMs: 0,
  leaseMs: (env.LEASE_SECONDS ?? 30) * 1000,
  shutdownTimeoutMs: (env.SHUTDOWN_SECONDS ?? 1) * 1000,
  logger: { info: (line) => console.log(`INFO ${line}`), warn: (line) => console.log(`WARN ${line}`) },
});
if (env.LOG_READINESS) {
  let last;
  const logChange = () => last !== orders.isReady() && console.log(`ready: ${(last = orders.isReady())}.`);
  logChange();
  setInterval(logChange, 50).unref();
}
const kafka = { groupId: env.GROUP, bootstrapBrokers: env.BROKERS.split(","), ...JSON.parse(env.KAFKA_OPTIONS) };
await consume(orders, kafka, env.TOPIC.split(","), { identify, finishOnStop: "FINISH_ON_STOP" in env });
await pool.end();
