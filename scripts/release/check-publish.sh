#!/usr/bin/env bash
# Checks that the client's crate can be published: its archive has the right files, it builds on its own, and its
# documentation has no broken link. Uploads nothing.

. "$(dirname "$0")/../lib/common.sh"

crate=sequential-inbox

# --allow-dirty includes changes that are not committed yet.
files=$(cargo package --package "$crate" --list --allow-dirty)
for file in Cargo.toml LICENSE-APACHE LICENSE-MIT README.md inbox.sql src/lib.rs; do
    grep -qxF "$file" <<<"$files" || fail "$file is missing in the crate's archive"
done
if surplus=$(grep -vxE 'Cargo\.(toml|lock|toml\.orig)|\.cargo_vcs_info\.json|LICENSE-(APACHE|MIT)|README\.md|inbox\.sql|src/.*\.rs' <<<"$files"); then
    fail "the crate's archive should not contain: $surplus"
fi

scripts/lint.sh doc
cargo publish --package "$crate" --dry-run --allow-dirty --all-features
say "$crate: $(wc -l <<<"$files") files, ready to be published"
