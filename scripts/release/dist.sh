#!/usr/bin/env bash
# Makes the source archive for PGXN from the last commit, in target/package/.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh

version=$(git show HEAD:META.json | sed -n 's/^  "version": "\(.*\)",$/\1/p')
[ -n "$version" ] || fail "META.json is not committed, or has no version"
if [ -n "$(git status --porcelain)" ]; then
    say "note: the archive does not contain your uncommitted changes"
fi
have pgxn_meta || cargo install --locked --quiet --debug --root "$target/tools" pgxn_meta@0.7.0
pgxn_meta <(git show HEAD:META.json)

name=$extension-$version
mkdir -p "$packages"
git archive --format=zip --prefix="$name/" --output="$packages/$name.zip" HEAD
say "$packages/$name.zip"
