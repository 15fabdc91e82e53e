import pg from "pg";
import { Consumer } from "sequential-inbox";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
const billing = new Consumer(pool, "billing", async (db, message) => {
  if (message.payloadText == null) return; // a tombstone
  const values = [message.id, message.context, Buffer.from(message.payloadText)];
  await db.query("INSERT INTO ledger (message_id, context, payload) VALUES ($1, $2, $3)", values);
});

const workers = billing.work(4); // retries and waiting messages, until Ctrl-C or SIGTERM
for (const id of ["evt-1", "evt-2", "evt-1"]) { // your broker: acknowledge each message when process() resolves
  await billing.process({ id, context: "order-4711", payloadText: '{"amount": 10}' });
}
await workers;
await pool.end();
