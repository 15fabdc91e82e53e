#!/usr/bin/env bash
# Builds the extension and installs it into the Postgres that setup.sh found.
#
#     scripts/install-extension.sh release [FOLDER]    with optimisation
#     scripts/install-extension.sh dev [FOLDER]        quick to build, for tests
#
# With a FOLDER, the files go there instead, under the paths that they have in the system.

# shellcheck source=scripts/common.sh
. "$(dirname "$0")/common.sh"
load_setup

profile=${1:-release}
destination=${2:-}
built=$target/$([ "$profile" = dev ] && echo debug || echo "$profile")/lib$extension.so
heading "building the extension ($profile) for Postgres $PG"
cargo build --lib --profile "$profile" "${extension_crate[@]}"

# An upgrade runs the install script. Before 0.3.0, the tables were different.
scripts=$target/scripts
version=$(project_version)
newest=$scripts/$extension--$version.sql
rm -rf "$scripts"
mkdir -p "$scripts"
sed "s/@CARGO_VERSION@/$version/" "$extension.control" >"$scripts/$extension.control"
{
    echo 'SET LOCAL search_path TO pg_catalog, pg_temp;'
    for file in $(sql_files); do
        cat "$file"
        # The library can only read UTF-8.
        if [ "$file" = sql/extension/compiled.sql ]; then
            echo "DO \$uncompiled\$ BEGIN IF getdatabaseencoding() <> 'UTF8' THEN"
            cat sql/standalone/uncompiled.sql
            echo 'END IF; END $uncompiled$;'
        fi
    done
} >"$newest"
for script in sql/released/"$extension"--*.sql; do
    cp "$script" "$scripts"
    upgrade=(sql/move/owner-before.sql "$newest" sql/move/owner-after.sql)
    [[ $script != *--0.[12].0.sql ]] || upgrade=(sql/upgrade/before.sql "$newest" sql/upgrade/after.sql)
    cat "${upgrade[@]}" >"$scripts/$(basename "$script" .sql)--$version.sql"
done
cat sql/move/to-extension.sql sql/move/owner-before.sql "$newest" sql/move/to-extension-after.sql sql/move/owner-after.sql \
    >"$scripts/$extension--unpackaged.sql"
echo '-- Only the version changes.' >"$scripts/$extension--unpackaged--$version.sql"

as_root=()
[ -n "$destination" ] || [ "$install_with_sudo" = no ] || as_root=(sudo -n)
library_folder=$destination$("$PG_CONFIG" --pkglibdir)
script_folder=$destination$("$PG_CONFIG" --sharedir)/extension
mkdir -p "$library_folder" "$script_folder"
${as_root[@]+"${as_root[@]}"} install -m 755 "$built" "$library_folder/$extension.so"
${as_root[@]+"${as_root[@]}"} install -m 644 "$scripts"/* "$script_folder/"
say "installed $extension $version"
