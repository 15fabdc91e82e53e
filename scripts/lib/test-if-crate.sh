#!/usr/bin/env bash
# A runner for `cargo test`, which only starts the test programs of the crates whose names match a pattern. To select
# them with --package or --exclude would change the features of their dependencies, and compile those again.
#
#     test-if-crate.sh PATTERN PROGRAM ARGUMENT…

# Doctests are not in deps/. They always run, because rustdoc would count a skipped one as passed.
# shellcheck disable=SC2053 # it is a pattern
[[ $2 == */deps/* && ${CARGO_PKG_NAME:?} != $1 ]] || exec "${@:2}"
