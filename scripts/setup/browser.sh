#!/usr/bin/env bash
# Installs what the tests of the console need, if it is missing: Chromium, and axe-core, which checks whether everybody can
# use a page.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"

. scripts/lib/packages.sh

have chromedriver || need_package Chromium chromium chromium-driver
if [ ! -f "$target/axe/node_modules/axe-core/axe.min.js" ]; then
    need_npm
    npm install --silent --no-audit --no-fund --prefix "$target/axe" axe-core@4.14.1
fi
