#!/usr/bin/env bash
# check-package.sh runs this as root in a new Debian without Rust and without a network. The two Debian packages in
# /tmp must give a running inbox and the console.
#
#     check-release-inside.sh MAJOR

set -euo pipefail
cd /tmp

fail() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

# eventually TEXT COMMAND…: waits until the command prints this text.
eventually() {
    for _ in {1..240}; do
        [[ $("${@:2}") != *"$1"* ]] || return 0
        sleep 0.5
    done
    fail "${*:2} does not print '$1'"
}

! command -v cargo || fail "this Debian has Rust"
ip link set lo up
echo "127.0.0.1 localhost" >>/etc/hosts
apt-get install -q -y --no-install-recommends ./*.deb >/dev/null

pg_createcluster --start "$1" release -- --auth=trust --no-sync >/dev/null
export DATABASE_URL=postgres://postgres@127.0.0.1/postgres
sql() { psql "$DATABASE_URL" --no-psqlrc --quiet --tuples-only --no-align --set=ON_ERROR_STOP=1 "$@"; }
sql --output=/dev/null --command='CREATE SCHEMA inbox; CREATE EXTENSION sequential_inbox SCHEMA inbox'

# systemd does not run here, but it can read the unit.
unit=sequential-inbox-console.service
systemd-analyze verify --man=no --recursive-errors=no "$unit"
[ "$(systemctl is-enabled "$unit")" = disabled ] || fail "$unit is not off by default"
echo "ok the console's unit is valid, and off"

sql --output=/dev/null --command="SELECT inbox.inbox_record_failure('mailer', 'evt-7', payload_text => '{}',
    error => 'the mailbox is full', max_attempts => 1)"
printed=$(mktemp)
runuser -u nobody -- sequential-inbox-console --schema inbox >"$printed" &
eventually 200 curl --silent --output /dev/null --write-out '%{http_code}' http://127.0.0.1:8420/healthz
eventually 'the mailbox is full' curl --silent "$(<"$printed")"
addresses=$(ss --no-header --listening --tcp --numeric 'sport = 8420' | awk '{ print $4 }')
[ "$addresses" = 127.0.0.1:8420 ] || fail "the console listens on $addresses"
echo "ok the console shows a dead letter, on $addresses only"
