#!/usr/bin/env bash
# Fills target/package/VERSION/ with all that a release publishes, and with the checksums.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh

# The source archive has the last commit, and the other files must match it.
[ -z "$(git status --porcelain)" ] || fail "commit your changes first"

version=$(project_version)
release=$packages/$version
rm -rf "$release"
mkdir -p "$release"

cp client/inbox.sql "$release"

scripts/release/package.sh
cp "$packages"/{"postgresql-$PG-sequential-inbox",sequential-inbox-console}_"$(debian_version)"_*.deb "$release"

scripts/release/dist.sh
cp "$packages/$extension-$version.zip" "$release"

# check-release.sh builds it.
cargo package --package sequential-inbox --no-verify
cp "$target/package/sequential-inbox-$version.crate" "$release"

for language in python node spring; do
    "scripts/sdk/$language.sh" package "$release"
done

cd "$release"
sums=$(sha256sum -- *)
say "$sums" >SHA256SUMS
heading "$release"
ls -1
