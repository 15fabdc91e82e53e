// Polls a message, and prints the outcome of its only attempt, which begins when a line arrives.
const { once } = require("node:events");
const { Pool } = require("pg");
const { Consumer } = require("sequential-inbox");

async function main() {
  const pool = new Pool({ max: 1, idleTimeoutMillis: 0 });
  const consumer = new Consumer(pool, "billing", async () => {}, { maxAttempts: 1 });
  // Gives the session its plans, as in a running service.
  for (const id of "0123456789") await consumer.process({ id });
  await consumer.put({ id: "healthy" });
  const [polled] = await consumer.poll(1);
  await once(process.stdin, "data");
  console.log(await consumer.process(polled));
  await pool.end();
}

void main();
