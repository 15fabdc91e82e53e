#!/usr/bin/env bash
# Follows the README: its install command as a role without superuser rights, its SQL, and its Python consumer in an
# empty folder, with a handler that fails once. The programs of the README and of docs/rust.md must be those in examples/.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"
# shellcheck source=scripts/lib/on-server.sh
. scripts/lib/on-server.sh
# shellcheck source=scripts/lib/examples.sh
. scripts/lib/examples.sh
scripts/sdk/python.sh build

# code LANGUAGE: prints the README's blocks of this language.
code() { sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/p" README.md | grep -v '^```'; }

diff <(code python) examples/python/worker.py || fail "the README (<) differs from examples/python/worker.py (>)"
diff <(awk '/^```/ && is_code { exit } is_code; /^```rust/ { is_code = 1 }' docs/rust.md) \
    <(sed -n '/^use /,$p' examples/rust/src/main.rs) || fail "docs/rust.md (<) differs from examples/rust (>)"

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
code text | grep '^psql ' | bash -e >/dev/null
code sql | on_database "$DATABASE_URL" --output=/dev/null
on_database "$DATABASE_URL" --command="ALTER TABLE ledger ADD attempt serial CHECK (attempt > 1)"

code python >"$folder/worker.py"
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
