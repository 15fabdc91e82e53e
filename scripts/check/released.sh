#!/usr/bin/env bash
# Checks that released scripts have not changed, and that the library still has all C functions that they name (G13). An
# older extension needs them until somebody upgrades it.

. "$(dirname "$0")/../lib/common.sh"
load_setup

scripts=$(mktemp -d)
trap 'rm -rf "$scripts"' EXIT

changed=$(stat --format=%y sql/released)
for file in sql/released/*.sql*; do
    name=$(basename "$file" .patch)
    scripts/released.sh "$name" >"$scripts/$name"
done
(cd "$scripts" && sha256sum -- *) | diff sql/released/SHA256SUMS - ||
    fail "sql/released differs from its SHA256SUMS. A released script never changes: change sql/upgrade instead"
[ "$changed" = "$(stat --format=%y sql/released)" ] || fail "restoring a script has touched sql/released, which cargo watches"
say "$(wc -l <sql/released/SHA256SUMS) released scripts are unchanged"

library=$("$PG_CONFIG" --pkglibdir)/$extension.so
[ -e "$library" ] || fail "$library is missing: run make private-install"
# Postgres looks for a second symbol of each function, pg_finfo_…
wanted=$(sed -n "s/.*'MODULE_PATHNAME', '\([a-z0-9_]*\)'.*/\1\npg_finfo_\1/p" "$scripts"/* sql/extension/*.sql | sort -u)
[ -n "$wanted" ] || fail "no script names a C function"
# Postgres starts the background workers by these names.
wanted+=$'\nsequential_inbox_launcher_main\nsequential_inbox_worker_main'
missing=$(comm -23 <(sort -u <<<"$wanted") <(nm --dynamic --defined-only "$library" | awk '{ print $NF }' | sort -u))
[ -z "$missing" ] || fail "the library lacks symbols of released versions: $(tr '\n' ' ' <<<"$missing")"
say "$(wc -l <<<"$wanted") symbols are in the library"
