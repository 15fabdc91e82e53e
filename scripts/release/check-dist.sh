#!/usr/bin/env bash
# Tests the archive of dist.sh with PGXN's client, which builds, installs, tests and removes the extension, here in
# the private Postgres. `make test` does not run this, because the extension is then missing. An argument names the folder
# of the archive.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh
load_setup

version=$(project_version)
archive=${1:-$packages}/$extension-$version.zip
[ -f "$archive" ] || fail "$archive is missing: commit version $version, then make dist"
need pgxn

# The client would run make with sudo, but cargo must not run as root. `env` in place of sudo changes nothing. The scripts
# call sudo themselves when they copy files.
export CARGO_TARGET_DIR=$target
# The client's `make setup` takes the private Postgres for the installed one.
settings=$(<"$target/setup/$feature.env")
trap 'say "$settings" >"$target/setup/$feature.env"' EXIT
script=$("$PG_CONFIG" --sharedir)/extension/$extension--$version.sql
rm -f "$script"
pgxn install --sudo env --yes --pg_config "$PG_CONFIG" "$archive"
[ -f "$script" ] || fail "PGXN's client has not installed $script"
pgxn check --yes --pg_config "$PG_CONFIG" "$archive"
pgxn uninstall --sudo env --yes --pg_config "$PG_CONFIG" "$archive"
[ ! -e "$script" ] || fail "PGXN's client has left $script behind"
say "PGXN's client installs, checks and removes $(basename "$archive")"
