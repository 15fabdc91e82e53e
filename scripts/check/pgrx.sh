#!/usr/bin/env bash
# Runs `cargo pgrx test`. That installs a library with the tests in it, so nothing else may use the private Postgres
# meanwhile. The release library is installed again afterwards.
#
#     scripts/check/pgrx.sh build       compiles cargo-pgrx and the tests, which takes some minutes
#     scripts/check/pgrx.sh test        runs them

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh
load_setup

# It must have the version of the library. Its default features are only for downloading Postgres.
install_cargo_pgrx() {
    local wanted
    wanted=$(sed -n 's/^pgrx *= *"=\([0-9.]*\)".*/\1/p' Cargo.toml)
    [ "$(cargo pgrx --version 2>/dev/null)" != "cargo-pgrx $wanted" ] || return 0
    env -u RUSTC_WORKSPACE_WRAPPER CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --debug --no-default-features \
        cargo-pgrx --version "=$wanted" --root "$target/tools" --target-dir "$CARGO_TARGET_DIR"
}

# pgrx generates its bindings again when this file changes. So it is written first, and where no other build looks.
write_settings() {
    export PGRX_HOME=$CARGO_TARGET_DIR/home-$feature
    mkdir -p "$PGRX_HOME"
    grep -qsxF "$feature = \"$PG_CONFIG\"" "$PGRX_HOME/config.toml" || cargo pgrx init --no-run "--$feature=$PG_CONFIG"
}

prepare() {
    # Cargo locks the folder that it compiles into, and each `cargo test` of the other crates would wait.
    export CARGO_TARGET_DIR=$target/cargo-pgrx
    install_cargo_pgrx
    write_settings
}

run_tests() (
    prepare
    data=$(mktemp -d /var/tmp/pgrx-XXXXXX)
    trap 'rm -rf "$data"' EXIT
    arguments=(--pgdata "$data")
    if am_root; then
        need sudo
        chown "$server_user" "$data"
        arguments+=(--runas "$server_user")
    fi
    USER=$(id -un) cargo pgrx test "$feature" "${arguments[@]}"
)

case ${1:-} in
build)
    prepare
    cargo test --no-run --no-default-features --features "$feature pg_test"
    ;;
test)
    trap 'scripts/install-extension.sh release' EXIT
    run_tests
    ;;
*) fail "expected build or test, not '${1:-}'" ;;
esac
