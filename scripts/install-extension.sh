#!/usr/bin/env bash
# Builds the extension, and installs it into the private Postgres of `make setup`.
#
#     scripts/install-extension.sh release [FOLDER]      with optimisation
#     scripts/install-extension.sh dev [FOLDER]          quick to build; also builds the demo
#     scripts/install-extension.sh optimised [FOLDER]    the same, but our own crate is optimised
#
# With a FOLDER, the files go there instead, under the paths of the installed Postgres. `make install` passes DESTDIR or `/`.

. "$(dirname "$0")/lib/common.sh"
. scripts/lib/copy.sh
load_setup

profile=${1:-release}
destination=${2:-}
[ -n "$destination" ] || stays_in "$(private_dir)" "$PG_CONFIG" ||
    fail "a copy of $installed_pg_config still uses the original's folders: use Debian's Postgres, or let make install one"
heading "building the extension ($profile) for Postgres $PG"
if [ "$profile" = optimised ]; then
    profile=dev
    extension_crate+=(--config="profile.dev.package.$extension.opt-level=3")
fi
built=$target/$([ "$profile" = dev ] && echo debug || echo "$profile")/lib$extension.so
# The demo shares the dependencies and the cores. Without it, their features would differ, and `make test` compile them again.
[ "$profile" != dev ] || extension_crate+=(--package=sequential-inbox-demo)
cargo build --profile "$profile" "${extension_crate[@]}"

scripts=$target/scripts
version=$(project_version)
rm -rf "$scripts"
mkdir -p "$scripts"
scripts/assemble.sh "$extension.control" >"$scripts/$extension.control"
scripts/assemble.sh sql/extension/installer.sql >"$scripts/$extension--$version.sql"
upgrade_from_0_1=$(scripts/assemble.sh sql/upgrade/from-0.1.sql)
upgrade_from_0_3=$(scripts/assemble.sh sql/upgrade/from-0.3.sql)
skeleton_end=$(scripts/assemble.sh sql/formats/end.sql)
# Each older version gets the skeleton into which its dumps are restored, and its upgrade. A skeleton has the internal
# functions of all formats up to its own.
declare -A internal
while read -r release format _; do
    internal[$format]=sql/formats/internal/$format.sql
    cat sql/formats/{begin,"$format"}.sql "${internal[@]}" - <<<"$skeleton_end" >"$scripts/$extension--$release.sql"
    upgrade=$upgrade_from_0_3
    [ "$format" != 0.2 ] || upgrade=$upgrade_from_0_1
    say "$upgrade" >"$scripts/$extension--$release--$version.sql"
done < <(releases)
scripts/assemble.sh sql/move/to-extension.sql >"$scripts/$extension--unpackaged.sql"
echo '-- Only the version changes.' >"$scripts/$extension--unpackaged--$version.sql"

pg_config=$PG_CONFIG
[ -z "$destination" ] || pg_config=$installed_pg_config
library_folder=${destination%/}$("$pg_config" --pkglibdir)
script_folder=${destination%/}$("$pg_config" --sharedir)/extension
mkdir -p "$library_folder" "$script_folder"
install=(install)
[ -w "$library_folder" ] && [ -w "$script_folder" ] || install=(as_root install)
"${install[@]}" -m 755 "$built" "$library_folder/$extension.so"
"${install[@]}" -m 644 "$scripts"/* "$script_folder/"
say "installed $extension $version for $("$pg_config" --version) in $library_folder"
