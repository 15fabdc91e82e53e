#!/usr/bin/env bash
# Checks that need no server. Warnings are errors.
#
#     scripts/lint.sh format    format of the Rust code, and width of the SQL
#     scripts/lint.sh clippy    compiler and clippy
#     scripts/lint.sh doc       documentation of the Rust code
#     scripts/lint.sh scripts   shell, Go, and the Java outside sdk/; scripts/sdk/ lints the rest

. "$(dirname "$0")/lib/common.sh"
load_setup

case ${1:-} in
format)
    cargo fmt --all --check
    ! grep -rnE '^.{121}' --include='*.sql' --exclude='0.*.sql' sql client/inbox.sql console/src ||
        fail "these lines of SQL are wider than 120 columns"
    ;;
clippy)
    cargo clippy "${extension_crate[@]}" --all-targets -- -D warnings
    cargo clippy "${core_crates[@]}" --all-targets -- -D warnings
    cargo clippy "${other_crates[@]}" --all-targets -- -D warnings
    ;;
doc)
    export RUSTDOCFLAGS=-Dwarnings
    # With the demo, pgrx can use the bindings of the debug build.
    cargo doc --no-deps "${extension_crate[@]}" --package=sequential-inbox-demo
    cargo doc --no-deps --workspace --exclude="$extension" --all-features
    ;;
scripts)
    . scripts/lib/examples.sh
    need shellcheck
    shellcheck --external-sources --severity=warning .ci/run scripts/*.sh scripts/*/*.sh
    build_java
    lint_go
    ;;
*) fail "expected format, clippy, doc or scripts, not '${1:-}'" ;;
esac
