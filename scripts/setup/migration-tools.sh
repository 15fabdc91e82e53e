#!/usr/bin/env bash
# Installs Django, Alembic, knex and PGlite for tests/suite/slow/install.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/examples.sh

scripts/sdk/python.sh build
need npm
mkdir -p "$target/migration-tools"
cd "$target/migration-tools" || exit
ln -sfn "$venv" python
cp "$root/tests/suite/slow/install/package.json" .
cmp -s package.json installed.json || npm install --loglevel=error --no-audit --no-fund
cp package.json installed.json
