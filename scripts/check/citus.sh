#!/usr/bin/env bash
# What `make check-citus` runs: tests with Citus, on the PostgreSQL whose pg_config is in CITUS_PG_CONFIG. Not part of `make
# test`, because Citus has to be installed there.

. "$(dirname "$0")/../lib/common.sh"

[ -n "${CITUS_PG_CONFIG:-}" ] || fail "set CITUS_PG_CONFIG to the pg_config of a PostgreSQL that has Citus"
have "$CITUS_PG_CONFIG" || fail "CITUS_PG_CONFIG: there is no program $CITUS_PG_CONFIG"
[ -f "$("$CITUS_PG_CONFIG" --sharedir)/extension/citus.control" ] ||
    fail "$("$CITUS_PG_CONFIG" --version) of $CITUS_PG_CONFIG has no Citus"

# One after the other, because they measure, and each has several servers.
cargo test --package sequential-inbox-tests --all-features --test citus -- --nocapture --test-threads=1 "$@"
