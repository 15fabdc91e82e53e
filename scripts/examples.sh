#!/usr/bin/env bash
# Builds the examples, and runs them through tests/conformance in both editions.
#
#     scripts/examples.sh                 all tests
#     scripts/examples.sh django java     those whose names contain one of these words

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/lib/common.sh"
# shellcheck source=scripts/lib/examples.sh
. scripts/lib/examples.sh
load_setup

PATH=$PATH:/usr/sbin
need nats-server pgbouncer
scripts/sdk/python.sh build
scripts/sdk/node.sh build
scripts/sdk/spring.sh build >/dev/null
build_java
RUST_TEST_THREADS=$conformance_threads exec cargo test "${other_crates[@]}" --test conformance -- "$@"
