// The package from CommonJS.

import pg = require("pg");
import inbox = require("sequential-inbox");

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
void inbox.install(pool).then(() => pool.end());
