#!/usr/bin/env bash
# Builds the extension and installs it into the Postgres that `make setup` found.
#
#     scripts/install-extension.sh release [FOLDER]    with optimisation
#     scripts/install-extension.sh dev [FOLDER]        quick to build, for tests
#
# With a FOLDER, the files go there instead, under the paths that they have in the system.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/lib/common.sh"
load_setup

profile=${1:-release}
destination=${2:-}
built=$target/$([ "$profile" = dev ] && echo debug || echo "$profile")/lib$extension.so
heading "building the extension ($profile) for Postgres $PG"
cargo build --lib --profile "$profile" "${extension_crate[@]}"

scripts=$target/scripts
version=$(project_version)
rm -rf "$scripts"
mkdir -p "$scripts"
scripts/assemble.sh "$extension.control" >"$scripts/$extension.control"
scripts/assemble.sh sql/extension/installer.sql >"$scripts/$extension--$version.sql"
for script in sql/released/"$extension"--*.sql; do
    cp "$script" "$scripts"
    upgrade=sql/upgrade/from-0.3.sql
    [[ $script != *--0.[12].0.sql ]] || upgrade=sql/upgrade/from-0.1.sql
    scripts/assemble.sh "$upgrade" >"$scripts/$(basename "$script" .sql)--$version.sql"
done
scripts/assemble.sh sql/move/to-extension.sql >"$scripts/$extension--unpackaged.sql"
echo '-- Only the version changes.' >"$scripts/$extension--unpackaged--$version.sql"

as_root=()
[ -n "$destination" ] || [ "$install_with_sudo" = no ] || as_root=(sudo -n)
library_folder=$destination$("$PG_CONFIG" --pkglibdir)
script_folder=$destination$("$PG_CONFIG" --sharedir)/extension
mkdir -p "$library_folder" "$script_folder"
${as_root[@]+"${as_root[@]}"} install -m 755 "$built" "$library_folder/$extension.so"
${as_root[@]+"${as_root[@]}"} install -m 644 "$scripts"/* "$script_folder/"
say "installed $extension $version for $("$PG_CONFIG" --version) in $library_folder"
