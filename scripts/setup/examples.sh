#!/usr/bin/env bash
# Builds the examples and drivers of all languages for tests/conformance, and installs what they need.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/examples.sh

need nats-server pgbouncer venv npm javac jdbc mvn go
scripts/sdk/python.sh build
scripts/sdk/node.sh build
scripts/sdk/spring.sh build >/dev/null
build_java
build_go
