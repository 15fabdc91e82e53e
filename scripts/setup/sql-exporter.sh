#!/usr/bin/env bash
# Builds sql_exporter, which docs/metrics.md recommends, into target/tools. Only the Go module proxy has it: Debian's
# prometheus-sql-exporter is another program.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh

# This is 0.24.8. Its tags lack the "v" that Go requires of a version.
module=github.com/burningalchemist/sql_exporter@v0.0.0-20260928100718-e19ac2aef3d7
program=$target/tools/bin/sql_exporter

[ ! "$program" -nt "$this_script" ] || exit 0
need go

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
go mod download "$module"
cp --recursive --no-preserve=mode "$(go env GOMODCACHE)/$module/." .

# The drivers of other databases and the clouds' stores for secrets would take most of the time to compile.
sed -i '/^\t_ "/ { /lib\/pq/!d }' drivers.go
sed -i '/^\t".*Provider{},$/d' config/secret_resolver.go
rm config/secret_{aws,gcp,k8s,vault}.go
CGO_ENABLED=0 go build -o "$program" ./cmd/sql_exporter
