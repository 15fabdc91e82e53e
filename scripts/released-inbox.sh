#!/usr/bin/env bash
# Prints the inbox.sql of a released version. Only tests need it, so it is stored as a patch on the extension's script.
#
#     scripts/released-inbox.sh 0.6.0

set -euo pipefail
released=$(realpath "$(dirname "$0")/../sql/released")
version=${1:?expected a version}

# patch makes a temporary file in its current folder. Cargo watches sql/, and would compile everything again.
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
patch --silent --output=- "$released/sequential_inbox--$version.sql" "$released/inbox--$version.sql.patch"
