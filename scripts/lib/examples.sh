# Sourced, after common.sh, by scripts that run or check the examples. Their libraries come from PyPI, npm, Go's
# module proxy and Debian.
# shellcheck disable=SC2034,SC2154 # the other scripts use our variables, and common.sh sets the rest

. scripts/lib/packages.sh

export EXAMPLES_BUILD=$target/examples
drivers=tests/conformance/drivers
venv=$EXAMPLES_BUILD/python

# Warnings are errors, except those about optional jars that Debian's manifests name.
build_java() {
    local folder=$EXAMPLES_BUILD/java
    need javac jdbc
    mkdir -p "$folder"
    ln --symbolic --force --target-directory="$folder" /usr/share/java/{postgresql,HikariCP,slf4j-api,slf4j-nop}.jar
    javac -Xlint:all,-path -Werror -cp "$folder/*" -d "$folder" \
        examples/java/Consumer.java "$drivers"/{Autocommit,Driver}.java
}

# prepare_go NAME FILE: prints the folder of a copy of the Go example, in which FILE replaces main.go.
prepare_go() {
    local folder=$EXAMPLES_BUILD/$1
    mkdir -p "$folder"
    cp examples/go/{go.mod,go.sum,consumer.go} "$2" "$folder"
    say "$folder"
}

build_go() {
    need go
    CGO_ENABLED=0 go -C examples/go build -buildvcs=false -o "$EXAMPLES_BUILD/go/example"
    CGO_ENABLED=0 go -C "$(prepare_go go "$drivers/driver.go")" build -buildvcs=false -o driver
}

lint_go() {
    local folder changes
    need go
    for folder in examples/go "$(prepare_go go "$drivers/driver.go")" "$(prepare_go bench-go bench/go/bench.go)"; do
        changes=$("$(go env GOROOT)/bin/gofmt" -d "$folder") && [ -z "$changes" ] || fail "run gofmt: $changes"
        CGO_ENABLED=0 go -C "$folder" vet
    done
}
