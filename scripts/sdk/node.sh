#!/usr/bin/env bash
# The package in sdk/node.
#
#     scripts/sdk/node.sh build             the package, its examples and its conformance driver, into target/
#     scripts/sdk/node.sh lint              the linter on all TypeScript and JavaScript; the build checks the types
#     scripts/sdk/node.sh package FOLDER    the file for npm install
#     scripts/sdk/node.sh test              installs it as docs/node.md says, and tests it

caller=$PWD
. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/examples.sh
. scripts/lib/docs.sh

work=$target/sdk/node
programs=$EXAMPLES_BUILD/typescript
tarball=sequential-inbox-$(project_version).tgz
sources=(sdk/node/{README.md,assets.mjs,package.json,tsconfig.json,src/{,*/}*.ts} client/inbox.sql LICENSE-{APACHE,MIT})
export npm_config_audit=false npm_config_fund=false npm_config_loglevel=error

# The compiler checks the types of all that it builds.
build() (
    local examples=(examples/typescript/{worker.ts,package.json,tsconfig.json} "$drivers"/{autocommit,driver}.ts) state
    mkdir -p "$work" "$programs"
    exec 9>"$work/lock"
    flock 9
    state=$(sha256sum "$this_script" "${sources[@]}" "${examples[@]}")
    [ "$state" != "$(cat "$programs/built" 2>/dev/null)" ] || [ ! -f "$work/$tarball" ] || return 0

    rm -rf "$programs/built" "$work"/*.tgz "$work"/sdk/node/{src,dist}
    cp --parents "${sources[@]}" "$work"
    (cd "$work" && npm pack ./sdk/node >/dev/null)
    [ -f "$work/$tarball" ] || fail "sdk/node/package.json must have the version $(project_version)"

    rm -rf "$programs"/*.{ts,js} "$programs/node_modules/sequential-inbox"
    cp -r "${examples[@]}" "$programs"
    cd "$programs"
    npm install --no-save "$work/$tarball" >/dev/null
    node_modules/.bin/tsc
    say "$state" >built
)

lint() {
    local oxlint=$target/lint/node_modules/.bin/oxlint
    build
    [ -x "$oxlint" ] || npm install --silent --prefix "$target/lint" oxlint@1.101.0
    "$oxlint" --deny-warnings sdk/node examples console tests
}

# The project is outside the checkout, beside a clone in which nothing has been built.
test_manual() (
    folder=$(mktemp -d)
    trap 'rm -rf "$folder"' EXIT
    mkdir "$folder"/{sequential_inbox,project}
    cp --parents "${sources[@]}" "$folder/sequential_inbox"
    cd "$folder/project"
    page_code docs/node.md sh | bash -e >/dev/null
    rm -r "$folder/sequential_inbox"
    save_page_files docs/node.md
    run_page_test docs/node.md orders.sql node --test

    cp --recursive "$last_guides/node" last-release
    cd last-release
    run_page_test "the last release's docs/node.md" orders.sql node --test
)

# The URL takes the server from the PG* variables. The second run needs no new build, and leaves out test/libraries.
test_package() {
    local files=(sdk/node/test/*.test.ts)
    files=("${files[@]##*/}")
    export DATABASE_URL=postgres:///postgres
    EDITION=inbox.sql timeout 3600 npm test --prefix sdk/node -- --test-reporter=spec
    with_repeats || return 0
    EDITION=extension timeout 3600 npm test --prefix sdk/node --ignore-scripts -- --test-reporter=spec "${files[@]/%.ts/.js}"
}

need npm
case ${1:-} in
build) build ;;
lint) lint ;;
package)
    [ $# = 2 ] || fail "expected a folder"
    build
    cd "$caller"
    install -D --mode=644 --target-directory="$2" "$work/$tarball"
    ;;
test)
    . scripts/lib/on-server.sh
    test_package
    test_manual
    ;;
*) fail "expected build, lint, package or test, not '${1:-}'" ;;
esac
