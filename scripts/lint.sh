#!/usr/bin/env bash
# Checks that need no server. Warnings are errors.
#
#     scripts/lint.sh format    format of the Rust code
#     scripts/lint.sh clippy    compiler and clippy
#     scripts/lint.sh doc       documentation of the Rust code
#     scripts/lint.sh scripts   shell, Python with its types, and JavaScript

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/lib/common.sh"
load_setup

case ${1:-} in
format)
    cargo fmt --all --check
    ;;
clippy)
    cargo clippy "${extension_crate[@]}" --all-targets -- -D warnings
    cargo clippy "${other_crates[@]}" --all-targets -- -D warnings
    ;;
doc)
    export RUSTDOCFLAGS=-Dwarnings
    cargo doc --no-deps "${extension_crate[@]}"
    cargo doc --no-deps "${other_crates[@]}"
    ;;
scripts)
    . scripts/lib/packages.sh
    need_command shellcheck shellcheck
    shellcheck --external-sources --severity=warning .ci/run scripts/*.sh scripts/*/*.sh
    need_npm
    tools=$target/lint
    if [ ! -x "$tools/node_modules/.bin/oxlint" ]; then
        rm -rf "$tools"
        make_venv "$tools"
        "$tools/bin/pip" install --quiet --disable-pip-version-check ruff==0.17.8 mypy==2.5.0 'psycopg>=3.1,<4'
        npm install --silent --no-audit --no-fund --prefix "$tools" oxlint@1.98.0
    fi
    # A consumer goes on after any error.
    "$tools/bin/ruff" check --quiet --no-cache --ignore BLE001 examples scripts
    "$tools/bin/mypy" --strict --cache-dir "$tools/mypy" --python-executable "$tools/bin/python" examples/python/*.py scripts/*/*.py
    "$tools/node_modules/.bin/oxlint" --deny-warnings examples console
    ;;
*) fail "expected format, clippy, doc or scripts, not '${1:-}'" ;;
esac
