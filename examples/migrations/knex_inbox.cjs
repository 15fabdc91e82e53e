// A knex migration that installs or upgrades the inbox. Put inbox.sql next to it.
const { readFileSync } = require("node:fs");

/** @param {import("knex").Knex} knex */
exports.up = async (knex) => {
  const script = readFileSync(`${__dirname}/inbox.sql`, "utf8");
  await knex.raw(`SET LOCAL inbox_install.schema = 'inbox'; SET LOCAL inbox_install.keep_newer = on; ${script}`);
};

exports.down = async () => {
  throw new Error("The inbox cannot be downgraded, and dropping it would forget all claims.");
};
