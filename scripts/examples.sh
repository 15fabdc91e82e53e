#!/usr/bin/env bash
# Builds the examples, and runs them through tests/conformance in both editions.
#
#     scripts/examples.sh                 all tests
#     scripts/examples.sh django java     those whose names contain one of these words

. "$(dirname "$0")/lib/common.sh"
load_setup

scripts/setup/examples.sh
export EXAMPLES_BUILD=$target/examples
RUST_TEST_THREADS=$conformance_threads exec cargo test "${core_crates[@]}" --test conformance -- "$@"
