#!/usr/bin/env bash
# Tests pg_upgrade from Postgres PG to Postgres TO, which is 18 by default. Installs the extension into both.

. "$(dirname "$0")/../lib/common.sh"

to=${TO:-18}
[ "$PG" -lt "$to" ] || fail "PG=$PG is not older than TO=$to"

for major in "$to" "$PG"; do
    PG=$major scripts/setup/postgres.sh
    PG=$major scripts/install-extension.sh dev
done

# pg_config_of MAJOR: prints the pg_config that `make setup` has found.
pg_config_of() {
    (
        feature=pg$1
        load_setup
        printf '%s\n' "$PG_CONFIG"
    )
}

new=$(pg_config_of "$to")
load_setup
heading "pg_upgrade from $PG to $to"
INBOX_NEW_PG_CONFIG=$new cargo test --package sequential-inbox-tests --all-features --test upgrade_major
