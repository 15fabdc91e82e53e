import { readFile } from "node:fs/promises";
import { join } from "node:path";
import type { Pool } from "pg";
import { checkName } from "./policy.js";
import { Transaction } from "./transaction.js";

const SETTINGS = "SELECT set_config('inbox_install.schema', $1, true), set_config('inbox_install.keep_newer', 'on', true)";

/** Installs or upgrades the inbox, and leaves a newer one as it is. All instances of a service can call it at once. */
export async function install(pool: Pool, { schema = "inbox" }: { schema?: string } = {}): Promise<void> {
  checkName("schema", schema);
  const script = await readFile(join(__dirname, "inbox.sql"), "utf8");
  const transaction = await Transaction.connect(pool);
  transaction.commitDeadlineMs = Infinity;
  await transaction.run(async () => {
    // After waiting for another installation, the script must see what that has created.
    await transaction.query("SET TRANSACTION ISOLATION LEVEL READ COMMITTED");
    await transaction.query(SETTINGS, [schema]);
    await transaction.query(script, [], Infinity);
  });
}
