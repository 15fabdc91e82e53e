#!/usr/bin/env bash
# Prints the inbox.sql of a released version. Only tests need it, so it is stored as a patch on the extension's script.
#
#     scripts/released-inbox.sh 0.6.0

set -euo pipefail
cd "$(dirname "$0")/../sql/released"
patch --silent --output=- "sequential_inbox--${1:?expected a version}.sql" "inbox--$1.sql.patch"
