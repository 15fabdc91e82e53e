#!/usr/bin/env bash
# Gives the set-up tools that exist but do not work, and a mock of apt, and checks what it does about them.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh

mocks=$(mktemp -d --tmpdir="$target")
trap 'rm -rf "$mocks"' EXIT

install_packages() { say "installing $*"; }

# mock COMMAND SCRIPT: for the next test.
mock() { printf '#!/bin/sh\n%s\n' "$2" >"$mocks/$1" && chmod +x "$mocks/$1"; }

# refuses NAME PATTERN COMMAND…: the command must fail, and its output match.
refuses() {
    local output
    ! output=$(PATH=$mocks:$PATH "${@:3}" 2>&1) || fail "the set-up accepts $1"
    [[ $output =~ $2 ]] || fail "with $1, the set-up says: $output"
    rm -f "$mocks"/*
    say "ok the set-up notices $1"
}

cc -shared -o "$mocks/libclang-cpp.so.14" -x c /dev/null
LIBCLANG_PATH=$mocks refuses "libclang-cpp without libclang" 'installing clang libclang-dev.*needs libclang' need clang

mock clang 'echo Debian clang version 3.9.1'
CLANG_PATH=$mocks/clang refuses "a clang of another major than libclang" 'installing clang.*clang of the same major' need clang

mock cc "exec $(command -v cc) -nostdinc \"\$@\""
refuses "a C compiler without headers" 'installing gcc libc6-dev.*needs a C compiler' need cc

mock javac 'echo javac 21.0.9'
refuses "Java 21" '^error: this needs a JDK 25' need javac

mock mvn 'echo Apache Maven 3.10.3; echo Java version: 17.0.17'
refuses "Maven on Java 17" 'needs Maven.*JAVA_HOME' need mvn

mock node 'echo v24.11.0'
refuses "an old Node" 'needs Node.js 26' need npm

mock python3 'echo Python 3.9.2'
refuses "an old Python" 'needs Python 3.15' need venv

mock shellcheck 'exit 127'
refuses "a shim without its program" 'installing shellcheck.*needs shellcheck' need shellcheck

mock rustc 'echo rustc 1.99.0'
refuses "an old Rust" "needs Rust $rust_version" need_rust

mock clippy-driver 'exit 1'
mock rustup 'echo rustup "$@"'
refuses "a Rust without clippy" "rustup component add clippy.*needs Rust's clippy" need_rust clippy

refuses "cargo before the set-up" "needs PostgreSQL and .*make setup PG=15" \
    env -u PGRX_PG_CONFIG_PATH PGRX_HOME="$mocks" CARGO_PKG_NAME=pgrx-pg-config scripts/lib/rustc.sh true

mock pg_config 'echo PostgreSQL 17.7'
PGRX_PG_CONFIG_PATH=pg_config CARGO_PKG_NAME=pgrx-pg-sys refuses "cargo with another major" "make setup PG=16" \
    scripts/lib/rustc.sh true --cfg 'feature="pg16"'

mock apt-get 'echo "$@"; exit 100'
mock apt-cache 'printf "headers | %s | archive Packages\n" 15.20-0 15.18-0'
refuses "that the newest headers can be too new for the server" 'download headers=15.18-0' unpack_package headers "$mocks"
