#!/usr/bin/env bash
# Installs Java and Maven if they are missing, downloads the Kafka broker, and builds the Spring example with its driver and its
# benchmark. Prints the folder of the results. Each program that needs them runs this, also at the same time.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"

. scripts/lib/packages.sh

folder=$target/kafka
copy_jars=org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies

maven() { MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}" mvn --quiet --batch-mode "$@"; }

# build NAME SOURCE…: copies the sources into a new folder NAME and runs build_NAME there, unless they are unchanged.
build() {
    local name=$1 sums
    shift
    sums=$(find "$this_script" "$@" -type f -exec sha256sum {} + | cut -d' ' -f1 | sort)
    [ "$sums" != "$(cat "$folder/$name/sums" 2>/dev/null)" ] || return 0
    need_command javac default-jdk-headless
    need_command mvn maven
    rm -rf "${folder:?}/$name"
    mkdir "$folder/$name"
    cp --recursive --parents "$@" "$folder/$name"
    (cd "$folder/$name" && "build_$name")
    say "$sums" >"$folder/$name/sums"
}

build_broker() { maven --file tests/broker/kafka/pom.xml "$copy_jars" -DoutputDirectory="$PWD/jars"; }

build_spring() {
    maven --file examples/spring/pom.xml package "$copy_jars" -DoutputDirectory="$PWD/jars"
    ln -s examples/spring/target/classes classes
    javac -J-XX:TieredStopAtLevel=1 -encoding UTF-8 -Xlint:all -Werror -parameters -cp 'classes:jars/*' -d tools \
        tests/conformance/drivers/SpringDriver.java bench/spring/Bench.java
}

mkdir -p "$folder"
{
    flock 9
    build broker tests/broker/kafka/pom.xml
    build spring examples/spring/{pom.xml,src} client/inbox.sql tests/conformance/drivers/SpringDriver.java bench/spring
} 9>"$folder/lock" >&2
say "$folder"
