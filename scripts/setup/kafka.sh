#!/usr/bin/env bash
# Downloads the Kafka broker with Maven, and prints its folder. Each program that needs it runs this, also at the same time.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/java.sh

download() { maven --file tests/broker/kafka/pom.xml "$copy_jars" -DoutputDirectory="$PWD/jars"; }

build_in "$target/kafka/broker" download tests/broker/kafka/pom.xml
say "$target/kafka/broker"
