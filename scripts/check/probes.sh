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
LIBCLANG_PATH=$mocks refuses "libclang-cpp without libclang" 'installing libclang-dev.*needs libclang' need libclang

mock cc "exec $(command -v cc) -nostdinc \"\$@\""
refuses "a C compiler without headers" 'installing gcc libc6-dev.*needs a C compiler' need cc

mock javac 'echo javac 11.0.25'
refuses "Java 11" 'installing default-jdk-headless.*needs a JDK 17' need javac

mock mvn 'echo Apache Maven 3.9.9; echo Java version: 1.8.0_432'
refuses "Maven on Java 8" 'needs Maven.*JAVA_HOME' need mvn

mock node 'echo v12.22.9'
mock python3 'echo Python 3.9.2'
refuses "an old Node and an old Python at once" 'needs Node.js 18 or later with npm, Python 3.11' need npm venv

mock shellcheck 'exit 127'
refuses "a shim without its program" 'installing shellcheck.*needs shellcheck' need shellcheck

mock rustc 'echo rustc 1.63.0'
refuses "an old Rust" "needs Rust $rust_version" need_rust

mock clippy-driver 'exit 1'
mock rustup 'echo rustup "$@"'
refuses "a Rust without clippy" "rustup component add clippy.*needs Rust's clippy" need_rust clippy
