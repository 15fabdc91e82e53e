#!/usr/bin/env bash
# check-package.sh runs this as root in a new Debian with Postgres. Installs the package, uses it, installs it again while
# the server runs, and removes it. No file may be left behind.
#
#     check-package-inside.sh PACKAGE.deb MAJOR VERSION

set -euo pipefail

package=$1 major=$2 version=$3
name=$(dpkg-deb --field "$package" Package)
extension=sequential_inbox
bin=/usr/lib/postgresql/$major/bin
cluster=/tmp/cluster

fail() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

# Lists all files, except those of apt, dpkg and this script.
all_files() {
    find / -xdev \( -path /proc -o -path /sys -o -path /dev -o -path /run -o -path /tmp \
        -o -path /var/lib/dpkg -o -path /var/lib/apt -o -path /var/cache -o -path /var/log \) \
        -prune -o -print | sort
}

as_postgres() { runuser -u postgres -- "$@"; }
start() {
    as_postgres "$bin/pg_ctl" start --silent --wait --pgdata="$cluster" --log="$cluster/log" \
        --options="-c fsync=off -c listen_addresses='' -c unix_socket_directories='$cluster' $*" || {
        cat "$cluster/log"
        fail "the server does not start"
    }
}
stop() {
    as_postgres "$bin/pg_ctl" stop --silent --wait --mode=fast --pgdata="$cluster" || {
        cat "$cluster/log"
        fail "the server does not stop"
    }
}
sql() {
    local database=$1
    shift
    as_postgres psql --host="$cluster" --no-psqlrc --quiet --tuples-only --no-align \
        --set=ON_ERROR_STOP=1 --dbname="$database" --command="$*"
}

# expect RESULT DATABASE SQL
expect() {
    local found
    found=$(sql "$2" "$3")
    [ "$found" = "$1" ] || fail "$3: expected '$1', got '$found'"
}

# Runs apt-get and shows its output only if it fails.
apt_get() {
    apt-get -q -y --option Dpkg::Use-Pty=0 "$@" >/tmp/apt.log 2>&1 || {
        cat /tmp/apt.log
        fail "apt-get $* failed"
    }
}

cd /
before=$(all_files)
if grep -q "$extension" <<<"$before"; then
    fail "this Debian is not clean: $(grep "$extension" <<<"$before")"
fi

# There is no network. So the package may depend only on Postgres, and on what every Debian has.
apt_get install --no-install-recommends "$package"

cd /tmp
as_postgres "$bin/initdb" --no-sync --auth=trust --pgdata="$cluster" >/dev/null
start -c shared_preload_libraries=$extension
expect "$version" postgres "SELECT default_version FROM pg_available_extensions WHERE name = '$extension'"

sql postgres "CREATE EXTENSION $extension"
expect t postgres "SELECT inbox_claim('billing', 'evt-7')"
expect f postgres "SELECT inbox_claim('billing', 'evt-7')"
expect t postgres "SELECT preloaded FROM inbox_settings"
echo "created and used: $version"

# restore VERSION FROM TO: copies a database of an older version through a dump, as docs/upgrading.md says.
restore() {
    sql postgres "CREATE DATABASE $3"
    as_postgres pg_dump --host="$cluster" "$2" |
        sed "1,/^COPY /s/^CREATE EXTENSION IF NOT EXISTS $extension WITH/& VERSION '$1'/" |
        as_postgres psql --host="$cluster" --no-psqlrc --single-transaction --set=ON_ERROR_STOP=1 \
            --dbname="$3" --file=- >/dev/null
}

# An older version keeps its claims when it is upgraded, in place or from a dump.
older=$(sql postgres "SELECT version FROM pg_available_extension_versions
    WHERE name = '$extension' AND version NOT IN ('$version', 'unpackaged') ORDER BY 1")
for old in ${older:?the package has no older version}; do
    database=from_${old//[^a-z0-9]/_}
    sql postgres "CREATE DATABASE $database"
    sql "$database" "CREATE EXTENSION $extension VERSION '$old'"
    # The package has only the tables of an older version, not its functions.
    sql "$database" "INSERT INTO inbox_claim_0 (consumer, message_id) VALUES ('billing', 'evt-7')"
    restore "$old" "$database" "${database}_restored"
    for upgraded in "$database" "${database}_restored"; do
        sql "$upgraded" "ALTER EXTENSION $extension UPDATE"
        expect "$version" "$upgraded" "SELECT extversion FROM pg_extension WHERE extname = '$extension'"
        expect f "$upgraded" "SELECT inbox_claim('billing', 'evt-7')"
    done
    echo "upgraded, also from a dump: $old -> $version"
done

# dpkg replaces files and never writes into them. So a running server keeps the library that it has loaded.
started=$(sql postgres "SELECT pg_postmaster_start_time()")
apt_get install --reinstall "$package"
expect f postgres "SELECT inbox_claim('billing', 'evt-7')"
expect "$started" postgres "SELECT pg_postmaster_start_time()"
stop

apt_get remove "$name"
after=$(all_files)
if ! difference=$(diff <(echo "$before") <(echo "$after")); then
    fail "these files differ after the removal (> was left behind): $difference"
fi
if dpkg-query --show "$name" >/dev/null 2>&1; then
    fail "dpkg still knows $name"
fi

# The tables stay in the database, and can be read without the library.
start
expect 1 postgres "SELECT count(*) FROM (TABLE inbox_claim_0 UNION ALL TABLE inbox_claim_1 UNION ALL TABLE inbox_claim_2) AS c"
if sql postgres "SELECT inbox_claim('billing', 'evt-8')" 2>/dev/null; then
    fail "the function works without its library"
fi
sql postgres "DROP EXTENSION $extension"
stop
echo "removed: only the data is left"
