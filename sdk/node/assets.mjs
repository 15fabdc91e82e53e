// Copies the files that the package shares with the rest of the repository.

import { copyFileSync, readFileSync, writeFileSync } from "node:fs";

writeFileSync("dist/inbox.sql.json", JSON.stringify(readFileSync("../../client/inbox.sql", "utf8")));
for (const licence of ["LICENSE-APACHE", "LICENSE-MIT"]) copyFileSync(`../../${licence}`, licence);
