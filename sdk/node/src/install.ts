import type { Pool } from "pg";
import { checkName } from "./policy.js";
import { Transaction } from "./transaction.js";

const SETTINGS = "SELECT set_config('inbox_install.schema', $1, true), set_config('inbox_install.keep_newer', 'on', true)";

/** Installs or upgrades the inbox, and leaves a newer one as it is. All instances of a service can call it at once. */
export async function install(pool: Pool, { schema = "inbox" }: { schema?: string } = {}): Promise<void> {
  checkName("schema", schema);
  const script: string = require("./inbox.sql.json"); // a bundler follows this, but would leave a plain file behind
  const transaction = await Transaction.connect(pool, { warn() {} }); // the caller gets each error
  transaction.commitDeadlineMs = Infinity;
  await transaction.run(async () => {
    await transaction.query(SETTINGS, [schema]);
    await transaction.query(script, [], Infinity);
  }, { isolation: "read committed" }); // after waiting for another installation, the script must see what that has created
}
