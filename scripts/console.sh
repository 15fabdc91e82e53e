#!/usr/bin/env bash
# What `make console` runs: the console, on a throwaway server with a shop that has stuck orders.

. "$(dirname "$0")/lib/common.sh"
load_setup
cargo build --quiet --package sequential-inbox-console

. scripts/lib/on-server.sh

createdb shop
on_database shop --output=/dev/null --file=client/inbox.sql --file=console/example.sql
heading "a shop with stuck orders; Ctrl-C ends it"
exec "$target/debug/sequential-inbox-console" "postgres://$PGUSER@$PGHOST:$PGPORT/shop"
