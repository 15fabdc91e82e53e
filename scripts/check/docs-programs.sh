#!/usr/bin/env bash
# Follows the README: its install command as a role without superuser rights, its SQL, and its Rust program, which must
# print what the page says. Then checks the dependencies of docs/rust.md, and runs its tests. The scripts in scripts/sdk
# do that for the other guides, and tests/kafka runs the services of all four.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/on-server.sh
. scripts/lib/docs.sh
cargo build --quiet "${other_crates[@]}" --bin program-of-the-guide

name=readme_$$
folder=$(mktemp -d)
clean_up() {
    rm -r "$folder"
    on_database postgres --command="DROP DATABASE $name WITH (FORCE)" --command="DROP ROLE $name"
}
on_database postgres --command="CREATE ROLE $name LOGIN" --command="CREATE DATABASE $name OWNER $name"
trap clean_up EXIT
export DATABASE_URL="postgres:///$name?host=$PGHOST&port=$PGPORT&user=$name"
ln -s "$root" "$folder/sequential_inbox"
mkdir "$folder/project"
grep '^psql ' README.md | (cd "$folder/project" && bash -e >/dev/null)

# docs-sql.sh checks the statement that must fail.
# shellcheck disable=SC2016 # the backticks are Markdown
sed -n '/^```sql$/,/^```$/ { /^```/d; /-- => ERROR/d; p }' README.md | on_database "$DATABASE_URL" --output=/dev/null

# shellcheck disable=SC2016
stated=$(grep -oP '^It prints `\K[^`]+' README.md)
for run in first second; do
    printed=$(timeout 120 "$target/debug/program-of-the-guide")
    [ "$printed" = "$stated" ] || fail "the $run run of the README's program has printed: $printed"
done
say "the program of the README prints $stated"

# A build outside the workspace would compile all libraries again. Cargo only resolves the page's dependencies, which
# must be the versions that the workspace compiles its code with.
cargo init --quiet --vcs=none "$folder/project"
page_code docs/rust.md toml >>"$folder/project/Cargo.toml"
cp Cargo.lock "$folder/project"
cargo update --quiet --workspace --manifest-path="$folder/project/Cargo.toml"
others=$(grep '^checksum' "$folder/project/Cargo.lock" | grep -vxFf Cargo.lock || true)
[ -z "$others" ] || fail "docs/rust.md needs a crate that is not in Cargo.lock: $others"

# The page's tests, and those of the axum example. sqlx makes a database for each.
export DATABASE_URL="postgres:///postgres?host=$PGHOST&port=$PGPORT&user=$PGUSER"
cargo test --quiet "${other_crates[@]}" --test handler --test axum
