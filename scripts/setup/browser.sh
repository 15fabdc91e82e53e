#!/usr/bin/env bash
# Installs what the tests of the console need, if it is missing: Chromium; axe-core, which checks whether everybody can
# use a page; and nginx, with the tools that give it a certificate and send it requests.

. "$(dirname "$0")/../lib/common.sh"

. scripts/lib/packages.sh

need nginx openssl curl chromium
if [ ! -f "$target/axe/node_modules/axe-core/axe.min.js" ]; then
    need npm
    npm install --silent --no-audit --no-fund --prefix "$target/axe" axe-core@4.14.2
fi
