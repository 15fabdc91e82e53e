#!/usr/bin/env bash
# Follows the README: its install command as a role without superuser rights, its SQL, and its Python consumer in an
# empty folder, with a handler that fails once. Then runs the program of docs/rust.md. The scripts in scripts/sdk run
# those of the other clients.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"
# shellcheck source=scripts/lib/on-server.sh
. scripts/lib/on-server.sh
# shellcheck source=scripts/lib/examples.sh
. scripts/lib/examples.sh
# shellcheck source=scripts/lib/docs.sh
. scripts/lib/docs.sh
scripts/sdk/python.sh build

diff <(page_code README.md python) examples/python/worker.py ||
    fail "the README (<) differs from examples/python/worker.py (>)"

name=readme_$$
folder=$(mktemp -d)
consumer=
clean_up() {
    [ -z "$consumer" ] || kill "$consumer" || true
    rm -r "$folder"
    on_database postgres --command="DROP DATABASE $name WITH (FORCE)" --command="DROP ROLE $name"
}
on_database postgres --command="CREATE ROLE $name LOGIN" --command="CREATE DATABASE $name OWNER $name"
trap clean_up EXIT
export DATABASE_URL="user=$name dbname=$name"
ln -s "$root" "$folder/sequential_inbox"
page_code README.md text | grep '^psql ' | (cd "$folder" && bash -e >/dev/null)

page_code README.md sql | on_database "$DATABASE_URL" --output=/dev/null
left=$(on_database "$name" --tuples-only --no-align --command="
    SELECT name FROM inbox.sequence_type UNION SELECT name FROM inbox.inbox_consumers")
[ -z "$left" ] || fail "the first SQL of the README has left something behind: $left"

# shellcheck disable=SC2016 # the backticks are Markdown
sed -n '/^## Write a consumer/,$ { /^```sql$/,/^```$/ { /^```/!p } }' README.md |
    on_database "$DATABASE_URL" --output=/dev/null
on_database "$DATABASE_URL" --command="ALTER TABLE ledger ADD attempt serial CHECK (attempt > 1)"

page_code README.md python >"$folder/worker.py"
"$venv/bin/python" "$folder/worker.py" &
consumer=$!
for _ in {1..240}; do
    effects=$(on_database "$name" --tuples-only --no-align --command="
        SELECT string_agg(message_id, ' ' ORDER BY attempt) FROM ledger
        HAVING NOT EXISTS (SELECT FROM inbox.inbox_messages WHERE name = 'billing')")
    [ -z "$effects" ] || break
    sleep 0.5
done
[ "$effects" = "evt-1 evt-2" ] || fail "the Python consumer of the README has processed: $effects"
say "the Python consumer of the README retries, keeps the order and deduplicates"

cargo build --quiet "${other_crates[@]}" --bin program-of-the-guide
run_page_program docs/rust.md "$target/debug/program-of-the-guide"

# The service that the page links to. sqlx makes a database for each of its tests.
DATABASE_URL="postgres:///postgres?host=$PGHOST&port=$PGPORT&user=$PGUSER" cargo test --quiet "${other_crates[@]}" --bin axum-service
