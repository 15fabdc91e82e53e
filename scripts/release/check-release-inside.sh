#!/usr/bin/env bash
# check-package.sh runs this as root in a new Debian without Rust and without a network. The two Debian packages and the
# wheel in /tmp must give a running inbox, a worker and the console.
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
apt-get install -q -y --no-install-recommends ./*.deb >/dev/null
[ -f /lib/systemd/system/sequential-inbox-console.service ] || fail "the console has no unit"
! compgen -G '/etc/systemd/system/*.wants/sequential-inbox-console*' || fail "the console's unit is enabled"

pg_createcluster --start "$1" release -- --auth=trust --no-sync >/dev/null
export DATABASE_URL=postgres://postgres@127.0.0.1/postgres
sql() { psql "$DATABASE_URL" --no-psqlrc --quiet --tuples-only --no-align --set=ON_ERROR_STOP=1 "$@"; }
sql --output=/dev/null --command='CREATE SCHEMA inbox; CREATE EXTENSION sequential_inbox SCHEMA inbox' --file=setup.sql

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-index --find-links wheels sequential-inbox
venv/bin/python worker.py &
eventually '[evt-1 evt-2]' sql --command="SELECT '[' || string_agg(message_id, ' ' ORDER BY entry) || ']' FROM ledger"
echo "ok the worker of the wheel has processed each message once"

sql --output=/dev/null --command="SELECT inbox.inbox_record_failure('mailer', 'evt-7', payload_text => '{}',
    error => 'the mailbox is full', max_attempts => 1)"
sequential-inbox-console &
eventually 200 curl --silent --output /dev/null --write-out '%{http_code}' http://127.0.0.1:8420/healthz
eventually 'the mailbox is full' curl --silent http://127.0.0.1:8420/
echo "ok the console shows a dead letter"
