#!/usr/bin/env bash
# Prints an install script. A line `@include FILE` stands for that file, and a .list for the files that it names.
# `@internals` stands for the signatures of the internal functions, and planner.awk adds the planner settings.
#
#     scripts/assemble.sh sql/extension/installer.sql      the script of the extension
#     scripts/assemble.sh sql/standalone/installer.sql     client/inbox.sql

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/lib/common.sh"

assemble() {
    local line
    while IFS= read -r line || [ -n "$line" ]; do
        if [[ $1 == *.list || $line == '@include '* ]]; then
            assemble "${line#@include }"
        elif [ "$line" = @internals ]; then
            # shellcheck disable=SC2046 # the lists have no spaces
            awk -f scripts/internals.awk "$1" $(sort -u sql/extension.list sql/standalone.list)
        else
            printf '%s\n' "$line"
        fi
    done <"$1" || fail "cannot read $1"
}

for file in "$@"; do
    assemble "$file"
done | awk -f scripts/planner.awk | sed "s/@CARGO_VERSION@/$(project_version)/"
