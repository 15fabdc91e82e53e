#!/usr/bin/env bash
# The package in sdk/node.
#
#     scripts/sdk/node.sh build             the package, its example and its conformance driver, into target/
#     scripts/sdk/node.sh lint              linter and type checker
#     scripts/sdk/node.sh package FOLDER    the file for npm install
#     scripts/sdk/node.sh test              installs it as docs/node.md says, and tests it in both editions

caller=$PWD
# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"
# shellcheck source=scripts/lib/examples.sh
. scripts/lib/examples.sh
# shellcheck source=scripts/lib/docs.sh
. scripts/lib/docs.sh

work=$target/sdk/node
programs=$EXAMPLES_BUILD/typescript
tarball=sequential-inbox-$(project_version).tgz
sources=(sdk/node/{README.md,assets.mjs,package.json,tsconfig.json,src/*.ts} client/inbox.sql LICENSE-{APACHE,MIT})
export npm_config_audit=false npm_config_fund=false npm_config_loglevel=error

# The compiler checks the types of all that it builds.
build() (
    local examples=(examples/typescript/{worker.ts,package.json,tsconfig.json} "$drivers/driver.ts") state
    mkdir -p "$work" "$programs"
    exec 9>"$work/lock"
    flock 9
    state=$(sha256sum "$this_script" "${sources[@]}" "${examples[@]}" tests/programs/0.6.0/node/*)
    [ "$state" != "$(cat "$programs/built" 2>/dev/null)" ] || [ ! -f "$work/$tarball" ] || return 0

    rm -rf "$programs/built" "$work"/*.tgz "$work"/sdk/node/{src,dist}
    cp --parents "${sources[@]}" "$work"
    (cd "$work" && npm pack ./sdk/node >/dev/null)
    [ -f "$work/$tarball" ] || fail "sdk/node/package.json must have the version $(project_version)"

    rm -rf "$programs"/*.{ts,js} "$programs/node_modules/sequential-inbox"
    cp -r "${examples[@]}" "$programs"
    cp -rT tests/programs/0.6.0/node "$programs/0.6.0"
    cd "$programs"
    npm install --no-save "$work/$tarball" >/dev/null
    node_modules/.bin/tsc
    say "$state" >built
)

# The project is outside the checkout, beside a clone in which nothing has been built.
install_like_a_user() {
    mkdir "$1"/{sequential_inbox,project}
    cp --parents "${sources[@]}" "$1/sequential_inbox"
    cp sdk/node/test/* "$1/project"
    sed 's|"./consumer.js"|"sequential-inbox"|' tests/programs/0.6.0/node/worker.ts >"$1/project/worker-0.6.0.ts"
    cd "$1/project"
    page_code docs/node.md sh | bash -e >/dev/null
    rm -r "$1/sequential_inbox"
    page_code docs/node.md js >worker.mjs
    node_modules/.bin/tsc
}

clean_up() {
    rm -rf "$folder"
    on_database postgres --command="DROP DATABASE IF EXISTS $PGDATABASE WITH (FORCE)" 2>/dev/null
}

run_tests() {
    local edition
    folder=$(mktemp -d)
    export PGDATABASE=sdk_node_$$
    trap clean_up EXIT
    install_like_a_user "$folder"
    run_page_program docs/node.md node worker.mjs
    for edition in extension inbox.sql; do
        on_database postgres --command="CREATE DATABASE $PGDATABASE TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'"
        [ "$edition" != extension ] ||
            on_database "$PGDATABASE" --command='CREATE SCHEMA inbox; CREATE EXTENSION sequential_inbox SCHEMA inbox'
        node install.cjs
        on_database "$PGDATABASE" --output=/dev/null --file="$root/examples/setup.sql"
        timeout 600 node --test-reporter=tap package.js | sed -E "/^(# Subtest|  ---|  \.\.\.|  duration_ms)/d
            s/^(not )?ok [0-9]+ -/\1ok node, $edition:/"
        on_database postgres --command="DROP DATABASE $PGDATABASE WITH (FORCE)"
    done
}

need_npm
case ${1:-} in
build) build ;;
lint)
    build
    oxlint sdk/node
    ;;
package)
    [ $# = 2 ] || fail "expected a folder"
    build
    cd "$caller"
    install -D --mode=644 --target-directory="$2" "$work/$tarball"
    ;;
test)
    # shellcheck source=scripts/lib/on-server.sh
    . scripts/lib/on-server.sh
    run_tests
    ;;
*) fail "expected build, lint, package or test, not '${1:-}'" ;;
esac
