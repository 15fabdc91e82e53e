#!/usr/bin/env bash
# Runs `cargo pgrx test`. That installs a library with the tests in it, so nothing else may use the private Postgres
# until the extension is installed again.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh
load_setup

# crates OPTION…: prints the dependencies of a selection, with their features.
crates() { cargo tree --prefix=none --format='{p} {f}' "$@" | sed 's/ (\*)$//' | sort -u; }

# With other features than beside the demo, cargo would build pgrx a second time, which takes minutes.
check_shared_build() {
    local different
    different=$(comm -23 <(crates "${extension_crate[@]}") <(crates "${extension_crate[@]}" --package=sequential-inbox-demo))
    [ -z "$different" ] || fail "give these crates the features that they have beside the demo, in Cargo.toml: $different"
}

check_shared_build
scripts/setup/cargo-pgrx.sh
data=$(mktemp -d /var/tmp/pgrx-XXXXXX)
trap 'rm -rf "$data"' EXIT
arguments=(--pgdata "$data")
if am_root; then
    need sudo
    chown "$server_user" "$data"
    arguments+=(--runas "$server_user")
fi
USER=$(id -un) cargo pgrx test "$feature" "${arguments[@]}"
