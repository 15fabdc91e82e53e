#!/usr/bin/env bash
# Tests the archive of dist.sh with PGXN's client, which builds, installs, tests and removes the extension. `make test` does
# not run this, because the extension is then missing. An argument names the folder of the archive.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"
# shellcheck source=scripts/lib/packages.sh
. scripts/lib/packages.sh
load_setup

version=$(project_version)
archive=${1:-$packages}/$extension-$version.zip
[ -f "$archive" ] || fail "$archive is missing: commit version $version, then make dist"
need_command pgxn pgxnclient

# The client would run make with sudo, but cargo must not run as root. `env` in place of sudo changes nothing. The scripts
# call sudo themselves when they copy files.
export CARGO_TARGET_DIR=$target
script=$("$PG_CONFIG" --sharedir)/extension/$extension--$version.sql
pgxn install --sudo env --yes --pg_config "$PG_CONFIG" "$archive"
[ -f "$script" ] || fail "PGXN's client has not installed $script"
pgxn check --yes --pg_config "$PG_CONFIG" "$archive"
pgxn uninstall --sudo env --yes --pg_config "$PG_CONFIG" "$archive"
[ ! -e "$script" ] || fail "PGXN's client has left $script behind"
say "PGXN's client installs, checks and removes $(basename "$archive")"
