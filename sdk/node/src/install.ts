// Installs or upgrades the inbox (W27, W39).

import type { Pool } from "pg";
import { sqlstateOf } from "./errors.js";
import { checkName } from "./policy.js";
import { after } from "./time.js";
import { Transaction } from "./transaction.js";

/** Returns a row if the schema has this version or a newer one. Every role can read the catalog. */
const IS_CURRENT = `
  SELECT FROM pg_catalog.pg_namespace n
  LEFT JOIN pg_catalog.pg_extension e ON e.extnamespace = n.oid AND e.extname = 'sequential_inbox'
  LEFT JOIN pg_catalog.pg_proc p ON p.pronamespace = n.oid AND p.proname = 'inbox_version'
  WHERE n.nspname = $1 AND string_to_array($2, '.')::integer[] <= string_to_array(
    substring(coalesce(e.extversion, pg_get_function_sqlbody(p.oid)) FROM '[0-9.]+'), '.')::integer[]`;
const SETTINGS = "SELECT set_config('inbox_install.schema', $1, true), set_config('inbox_install.keep_newer', 'on', true)";

const ATTEMPTS = 3;
/** Consumers have waited during the failed attempt, and now catch up. */
const PAUSE_MS = 5000;

/** Installs or upgrades the inbox, and leaves a newer one as it is. All instances of a service can call it at once. */
export async function install(pool: Pool, { schema = "inbox" }: { schema?: string } = {}): Promise<void> {
  checkName("schema", schema);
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
  const script: string = require("./inbox.sql.json"); // a bundler follows this, but would leave a plain file behind
  const version = String(/[0-9.]+/.exec(script)?.[0]); // of its first line
  const transaction = await Transaction.connect({ pool, leaseMs: Infinity, logger: { warn() {} } }); // the caller gets each error
  await transaction.run(async () => {
    if ((await transaction.query(IS_CURRENT, [schema, version])).length > 0) return;
    await transaction.query(SETTINGS, [schema]);
    await transaction.query(script, [], Infinity);
  }, { isolation: "read committed" }); // after waiting for another installation, the script must see what that has created
}
