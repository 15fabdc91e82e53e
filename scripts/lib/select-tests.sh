#!/usr/bin/env bash
# A runner for `cargo test`, which starts only some tests of each test program. To select crates with --package or
# --exclude would change the features of their dependencies, and compile those again.
#
#     select-tests.sh PROGRAM ARGUMENT…
#
# The full name of a test is CRATE/PROGRAM/TEST, such as inbox-fuzz/fuzz/every_function_is_called. A test runs if the
# regular expression ONLY_TESTS matches its full name, and EXCEPT_TESTS, if it is set, does not.

set -euo pipefail

program=${1##*/}
prefix=${CARGO_PKG_NAME:?}/${program%-*}
listed=$("$1" --list --format=terse)
selected=()
while read -r line; do
    name=${line%: test}
    [[ $name != "$line" && $prefix/$name =~ ${ONLY_TESTS:?} ]] || continue
    [[ -n ${EXCEPT_TESTS:-} && $prefix/$name =~ $EXCEPT_TESTS ]] || selected+=("$name")
done <<<"$listed"
[ ${#selected[@]} = 0 ] || exec "$@" --exact "${selected[@]}"
