#!/usr/bin/env bash
# Runs the SQL and isolation tests on a throwaway cluster, with Postgres' own test programs.
#
#     scripts/regress.sh regress      tests/pg_regress: one session for each test
#     scripts/regress.sh isolation    tests/isolation: several sessions, step by step
#     scripts/regress.sh regress receive views    only these tests
#
# The test setup creates what the other SQL tests share.
#
# If INBOX_SQL names a file, such as client/inbox.sql, it is installed instead of the extension. Results and differences are
# kept under target/, and differences are printed.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/lib/common.sh"
load_setup

# These tests are about the extension itself. All others run with both editions.
extension_only="regress/extension regress/filter regress/grant regress/schema"

kind=${1:-}
case $kind in
regress) runner=$pg_regress input=$root/tests/pg_regress files='sql/*.sql' ;;
isolation) runner=$pg_isolation_regress input=$root/tests/isolation files='specs/*.spec' ;;
*) fail "expected regress or isolation, not '$kind'" ;;
esac
[ -x "$runner" ] || fail "$runner is missing: install postgresql-server-dev-$PG"

# Starts this script again on a new cluster.
shift
if [ "${1:-}" != here ]; then
    cargo build --quiet "${other_crates[@]}" --bin throwaway-cluster
    # The statistics of autovacuum change the plans that the test plans checks, if they come at the wrong moment.
    exec "$target/debug/throwaway-cluster" run --no-fsync --conf autovacuum=off -- scripts/regress.sh "$kind" here "$@"
fi
shift

output=$target/test/$feature/$kind
rm -rf "$output"
mkdir -p "$output"
tests=()
[ "$kind" = isolation ] || tests=(setup)
if [ $# != 0 ]; then
    tests+=("$@")
else
    for file in "$input"/$files; do
        name=$(basename "${file%.*}")
        [[ -z ${INBOX_SQL:-} || " $extension_only " != *" $kind/$name "* ]] || continue
        [ "$name" = setup ] || tests+=("$name")
    done
fi
install=(--command="CREATE EXTENSION $extension")
if [ -n "${INBOX_SQL:-}" ]; then
    INBOX_SQL=$(realpath "$INBOX_SQL")
    install=(--file="$INBOX_SQL")
fi
arguments=(--bindir="$pg_bindir" --host="$PGHOST" --port="$PGPORT" --user=postgres --dbname="$kind"
    --inputdir="$input" --outputdir="$output")

run_sql() { "$pg_bindir/psql" --no-psqlrc --quiet --set=ON_ERROR_STOP=1 --dbname="$kind" "$@"; }
if [ "$kind" = isolation ]; then
    # A spec cannot install anything, so all of them use this database.
    "$pg_bindir/createdb" "$kind"
    run_sql "${install[@]}" --file="$input/setup.sql"
    arguments+=(--use-existing)
fi

# A step fails after this many seconds. The default is five minutes.
export PGISOLATIONTIMEOUT=${PGISOLATIONTIMEOUT:-60}
status=0
"$runner" "${arguments[@]}" "${tests[@]}" || status=$?
if [ -s "$output/regression.diffs" ]; then
    cat "$output/regression.diffs"
fi
# Each permutation of a spec checks the previous one.
if [ "$kind" = isolation ] && [ -n "$(run_sql --tuples-only --command="SELECT * FROM inbox_check()")" ]; then
    fail "the last spec has left contradictions"
fi
exit "$status"
