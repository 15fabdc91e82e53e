import pg from "pg";
import { Consumer } from "./consumer.js";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
const billing = new Consumer(pool, "billing", async (db, message) => {
  await db.query("INSERT INTO ledger (message_id, context) VALUES ($1, $2)", [message.id, message.context]);
});

for (const id of ["evt-1", "evt-2", "evt-1"]) { // your broker: acknowledge each message when process() resolves
  await billing.process({ id, context: "order-4711", payloadText: '{"amount": 10}' });
}
await billing.work(4); // retries and waiting messages, until Ctrl-C or SIGTERM
await pool.end();
