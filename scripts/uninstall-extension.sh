#!/usr/bin/env bash
# Removes the extension from the installed Postgres. Run DROP EXTENSION in all databases first. Otherwise, the
# tables stay, but the functions fail.

. "$(dirname "$0")/lib/common.sh"
load_setup

library_folder=${DESTDIR:-}$("$installed_pg_config" --pkglibdir)
script_folder=${DESTDIR:-}$("$installed_pg_config" --sharedir)/extension
remove=(rm -f)
[ -w "$library_folder" ] && [ -w "$script_folder" ] || remove=(as_root rm -f)
heading "removing the extension from Postgres $PG"
"${remove[@]}" "$library_folder/$extension.so" "$script_folder/$extension.control" "$script_folder/$extension"--*.sql
