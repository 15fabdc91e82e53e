// Claims and retries with pg, for suite/tools/autocommit.rs.

import pg from "pg";

const [rounds, mayPrepare] = [Number(process.argv[2]), process.argv[3] === "true"];
const claim = { text: "SELECT inbox.inbox_claim('billing', $1) AS is_new", name: mayPrepare ? "claim" : undefined };
const pool = new pg.Pool();

for (let id = 0; id < rounds; id++) {
  // The usual mistake: the transaction is on one connection, and pool.query takes another.
  const client = await pool.connect();
  await client.query("BEGIN");
  const sqlstate = await pool.query({ ...claim, values: [id] }).then(() => "ok", (error: pg.DatabaseError) => error.code);
  const { rows } = await client.query({ ...claim, values: [id] });
  await client.query("COMMIT");
  client.release();
  console.log(`${sqlstate} ${rows[0].is_new}`);
}
const [counts] = (await pool.query("CALL inbox.inbox_retry_all($1, per_second => $2)", ["mail", 100])).rows;
console.log(`${counts.retried} ${counts.left_out}`);
await pool.end();
