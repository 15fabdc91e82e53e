#!/usr/bin/env bash
# Runs the SQL tests on a server under valgrind, which takes some minutes. Fails if a test fails, or if valgrind finds an
# invalid access with the extension in its stack.
#
# Errors in Postgres itself do not count, because a normal build has some that are harmless. Leaks are not checked here:
# tests/suite/slow/operation/memory.rs watches how much memory a session takes.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh
load_setup

port=5432

need valgrind

# The server listens only on a socket in this folder, so the port does not matter.
place=$(mktemp -d /var/tmp/valgrind-XXXXXX)
chmod 755 "$place"
if am_root; then chown "$server_user" "$place"; fi
server=
tidy() {
    if [ -n "$server" ]; then
        as_server_user "$pg_bindir/pg_ctl" stop --silent --mode=immediate --pgdata="$place/data" || true
        wait "$server" || true
    fi
    rm -rf "$place"
}
trap tidy EXIT

cd "$place"
as_server_user "$pg_bindir/initdb" --pgdata=data --username=postgres --auth=trust \
    --encoding=UTF8 --no-locale --no-sync >/dev/null
cat >>data/postgresql.conf <<CONF
listen_addresses = ''
unix_socket_directories = '$place'
port = $port
fsync = off
autovacuum = off
max_prepared_transactions = 20
authentication_timeout = 10min
CONF

# Each process has its own log, so that stacks do not mix.
as_server_user valgrind --quiet --leak-check=no --num-callers=40 --error-limit=no \
    --log-file="$place/memcheck.%p" "$pg_bindir/postgres" -D "$place/data" >"$place/server.log" 2>&1 &
server=$!
deadline=$((SECONDS + 120))
until "$pg_bindir/psql" --no-psqlrc --quiet --host="$place" --port=$port --username=postgres \
    --command="SELECT" >/dev/null 2>&1; do
    [ "$SECONDS" -lt "$deadline" ] || fail "the server does not start under valgrind: $(tail -n 5 "$place/server.log")"
    sleep 1
done

heading "SQL tests under valgrind"
status=0
# The test "plans" fills large tables, which takes too long.
PGHOST=$place PGPORT=$port "$root/scripts/regress.sh" regress here --skip=plans || status=$?

# Prints the stacks that contain the extension. A stack ends with a line that has only the number of the process.
cat memcheck.* | awk -v library="$extension" '
    { line = $0; sub(/^==[0-9]+== ?/, "", line) }
    line == "" { if (ours) { print stack; found++ } stack = ""; ours = 0; next }
    { stack = stack $0 "\n" }
    line ~ library "[.]so" || line ~ library "::" { ours = 1 }
    END { if (ours) { print stack; found++ } exit found > 0 }' || status=1
looked_at=$(find . -maxdepth 1 -name 'memcheck.*' | wc -l)
[ "$looked_at" -gt 16 ] || fail "valgrind has watched only $looked_at processes"
[ "$status" = 0 ] || fail "see above"
say "no error in $extension, in $looked_at processes"
