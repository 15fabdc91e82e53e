// The package from CommonJS.

import pg = require("pg");
import inbox = require("sequential-inbox");

const pool = new pg.Pool();
void inbox.install(pool).then(() => pool.end());
