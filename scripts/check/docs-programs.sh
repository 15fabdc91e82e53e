#!/usr/bin/env bash
# Follows the README: its install command as a role without superuser rights, its SQL, and its Python consumer, whose handler
# fails once. Its Rust consumer must be examples/rust, which has its own test.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"
# shellcheck source=scripts/lib/on-server.sh
. scripts/lib/on-server.sh
# shellcheck source=scripts/lib/examples.sh
. scripts/lib/examples.sh
install_python_libraries

code() { sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/p" README.md | grep -v '^```'; }

diff <(code rust) <(sed -n '/^use /,$p' examples/rust/src/main.rs) || fail "the README (<) differs from examples/rust (>)"

name=readme_$$
consumer=
clean_up() {
    [ -z "$consumer" ] || kill "$consumer" || true
    on_database postgres --command="DROP DATABASE $name WITH (FORCE)" --command="DROP ROLE $name"
}
on_database postgres --command="CREATE ROLE $name LOGIN" --command="CREATE DATABASE $name OWNER $name"
trap clean_up EXIT
export DATABASE_URL="user=$name dbname=$name"
code text | grep '^psql ' | bash -e >/dev/null
code sql | on_database "$DATABASE_URL" --output=/dev/null
on_database "$DATABASE_URL" --command="TRUNCATE ledger; ALTER TABLE ledger ADD attempt serial CHECK (attempt > 1)"

"$venv/bin/python" -c "$(code python)" &
consumer=$!
for _ in {1..240}; do
    effects=$(on_database "$name" --tuples-only --no-align --command="
        SELECT string_agg(message_id, ' ' ORDER BY attempt) FROM ledger HAVING NOT EXISTS (SELECT FROM inbox.inbox_messages)")
    [ -z "$effects" ] || break
    sleep 0.5
done
[ "$effects" = "evt-1 evt-2" ] || fail "the Python consumer of the README has processed: $effects"
say "the Python consumer of the README retries, keeps the order and deduplicates"
