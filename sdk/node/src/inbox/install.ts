// Installs or upgrades the inbox (W27, W39).

import type { Pool } from "pg";
import { checkPg } from "../libraries/pg.js";
import { checkName, sqlstateOf } from "./errors.js";
import { after } from "./time.js";
import { Transaction } from "./transaction.js";

/** Returns a row if the schema has this version or a newer one. Every role can read the catalog. */
const IS_CURRENT = `
  SELECT FROM pg_catalog.pg_namespace n
  LEFT JOIN pg_catalog.pg_extension e ON e.extnamespace = n.oid AND e.extname = 'sequential_inbox'
  LEFT JOIN pg_catalog.pg_proc p ON p.pronamespace = n.oid AND p.proname = 'inbox_version'
  WHERE n.nspname = $1 AND string_to_array($2, '.')::integer[] <= string_to_array(
    substring(coalesce(e.extversion, pg_get_function_sqlbody(p.oid)) FROM '[0-9.]+'), '.')::integer[]`;
const SETTINGS = `
  SELECT set_config('inbox_install.schema', $1, true), set_config('inbox_install.keep_newer', 'on', true),
    set_config('inbox_install.by_client', 'on', true)`;

const ATTEMPTS = 3;
/**
 * The pause between two attempts. Consumers were blocked while the failed attempt waited for its locks, and can catch
 * up meanwhile.
 */
const PAUSE_MS = 5000;

/** Installs or upgrades the inbox, and leaves a newer one as it is. All instances of a service can call it at once. */
export async function install(pool: Pool, { schema = "inbox" }: { schema?: string } = {}): Promise<void> {
  checkName("schema", schema);
  checkPg(pool);
  for (let attempt = 1; ; attempt++) {
    try {
      return await installOnce(pool, schema);
    } catch (error) {
      const sqlstate = sqlstateOf(error);
      if (attempt === ATTEMPTS || (sqlstate !== "55P03" && sqlstate !== "40P01")) throw error;
    }
    await new Promise<void>((resolve) => after(PAUSE_MS, resolve));
  }
}

async function installOnce(pool: Pool, schema: string): Promise<void> {
  // The script is JSON, because a bundler follows require(), but would leave a plain SQL file behind.
  const script: string = require("../inbox.sql.json");
  const version = String(/[0-9.]+/.exec(script)?.[0]); // the script's first line has the version
  const transaction = await Transaction.connect({ pool, leaseMs: Infinity, logger: { warn() {} } }); // the caller gets each error
  // At READ COMMITTED, a script that has waited for another installation sees what that one has created.
  await transaction.run(async () => {
    if ((await transaction.query(IS_CURRENT, [schema, version])).length > 0) return;
    await transaction.query(SETTINGS, [schema]);
    await transaction.query(script, [], Infinity);
  }, { isolation: "read committed" });
}
