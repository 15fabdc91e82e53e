// Version 0.10.0 has added no export. This uses the behaviour that it has added, in the database of DATABASE_URL.

import assert from "node:assert/strict";
import pg from "pg";
import { Consumer, install } from "sequential-inbox";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
await install(pool);
await pool.query(`
  SELECT inbox.inbox_declare_sequence('refused', ordering => 'position');
  CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$
  BEGIN
    IF current_query() LIKE '%inbox_take%' THEN RAISE USING ERRCODE = TG_ARGV[0]; END IF;
    RETURN NULL;
  END $$`);

const failTakes = (sqlstate: string): Promise<unknown> =>
  pool.query(`CREATE OR REPLACE TRIGGER refuse BEFORE INSERT ON inbox.sequence_instance EXECUTE FUNCTION refuse('${sqlstate}')`);
const consumer = new Consumer(pool, "refused", async () => {}, { timeoutMs: 20_000 });

// An unexpected error of the take is raised, and only an interrupted take postpones its message.
await failTakes("XX000");
await assert.rejects(consumer.process({ id: "a", context: "a", position: 1 }), { code: "XX000" });
await failTakes("55P03");
assert.equal(await consumer.process({ id: "a", context: "a", position: 1 }), "postponed");

await pool.query("DROP FUNCTION refuse CASCADE");
await pool.end();
