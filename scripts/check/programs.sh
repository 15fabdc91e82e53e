#!/usr/bin/env bash
# Runs the unchanged example programs of version 0.3.0. Each must write the expected ledger, and a replay must not change it.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"
# shellcheck source=scripts/lib/on-server.sh
. scripts/lib/on-server.sh
# shellcheck source=scripts/lib/examples.sh
. scripts/lib/examples.sh

programs=tests/programs/0.3.0
rust_program=$(sed -n 's/^name = "\(.*\)"/\1/p' "$programs/rust/Cargo.toml")
cargo build --quiet "${other_crates[@]}" --bin "$rust_program"
install_python_libraries
cd "$programs"

database=programs_$$
drop_database() { on_database postgres --command="DROP DATABASE IF EXISTS $database WITH (FORCE)" 2>/dev/null; }
trap drop_database EXIT

# consume COMMAND…: prints the program's outcomes, and its log only if it fails.
consume() {
    local log=$EXAMPLES_BUILD/program.log
    PGUSER=inbox_example PGDATABASE=$database PGCLIENTENCODING=UTF8 timeout 120 "$@" 2>"$log" || fail "$(tail -n 20 "$log")"
}

ledger() { on_database "$database" --no-align --command='SELECT * FROM ledger ORDER BY entry'; }

# check NAME COMMAND…
check() {
    local outcomes before
    on_database postgres --command="CREATE DATABASE $database TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'"
    on_database "$database" --output=/dev/null --command='CREATE EXTENSION sequential_inbox' --file=setup.sql --file=faults.sql
    outcomes=$(consume "${@:2}")
    { sort <<<"$outcomes" && on_database "$database" --file=ledger.sql; } | diff expected.txt -

    before=$(ledger)
    outcomes=$(consume "${@:2}")
    ledger | diff <(say "$before") -
    if grep -q '^applied' <<<"$outcomes"; then fail "$1 applied a message again: $outcomes"; fi
    drop_database
    say "ok $1"
}

check rust "$target/debug/$rust_program" stream.csv "host=$PGHOST port=$PGPORT user=inbox_example dbname=$database"
check python "$venv/bin/python" python/consumer.py stream.csv
