#!/usr/bin/env bash
# Removes the extension from the Postgres that `make setup` has found. Run DROP EXTENSION in all databases first. Otherwise, the
# tables stay, but the functions fail.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/lib/common.sh"
load_setup

as_root=()
[ "$install_with_sudo" = no ] || as_root=(sudo -n)
share=$("$PG_CONFIG" --sharedir)/extension
heading "removing the extension from Postgres $PG"
${as_root[@]+"${as_root[@]}"} rm -f "$("$PG_CONFIG" --pkglibdir)/$extension.so" \
    "$share/$extension.control" "$share/$extension"--*.sql
