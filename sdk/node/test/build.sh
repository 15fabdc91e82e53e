#!/bin/sh
# Installs the package into this project as a user would, and compiles the tests and the programs for older versions.
set -eu
cd "$(dirname "$0")"
export npm_config_audit=false npm_config_fund=false npm_config_loglevel=error
programs=../../../tests/programs

rm -rf build programs node_modules/sequential-inbox
mkdir build programs
npm pack --pack-destination build .. >/dev/null
npm install --no-save ./build/*.tgz >/dev/null
sed 's|"./consumer.js"|"sequential-inbox"|' $programs/0.6.0/node/worker.ts >programs/0.6.0.ts
cp -r $programs/0.7.0/node programs/0.7.0
node_modules/.bin/tsc
