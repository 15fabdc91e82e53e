// Copies the files that the package shares with the rest of the repository.

import { copyFileSync } from "node:fs";

copyFileSync("../../client/inbox.sql", "dist/inbox.sql");
for (const licence of ["LICENSE-APACHE", "LICENSE-MIT"]) copyFileSync(`../../${licence}`, licence);
