#!/usr/bin/env bash
# Schedules the job in docs/production.md (the ```sql pg_cron blocks) on a new server with pg_cron, and waits until it has
# run. The inbox is not in pg_cron's database. Debian has pg_cron for its own Postgres only.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh
load_setup

need_extension pg_cron "postgresql-$PG-cron"
cluster_options=(--preload=pg_cron --conf=cron.use_background_workers=on)
. scripts/lib/on-server.sh

psql=(psql --no-psqlrc --quiet --set=ON_ERROR_STOP=1 --dbname=postgres --tuples-only --no-align)

"${psql[@]}" --command="CREATE DATABASE shop"
"${psql[@]}" --dbname=shop --command="CREATE SCHEMA inbox; CREATE EXTENSION sequential_inbox SCHEMA inbox"
awk '/^```sql pg_cron$/ { inside = 1; next } /^```/ { inside = 0 } inside' docs/production.md |
    "${psql[@]}" --file=- >/dev/null

# The job runs at the next full minute.
deadline=$((SECONDS + 90))
while [ "$SECONDS" -lt "$deadline" ]; do
    status=$("${psql[@]}" --command="SELECT status FROM cron.job_run_details
        WHERE status IN ('succeeded', 'failed') ORDER BY runid LIMIT 1")
    case $status in
    succeeded)
        rotations=$("${psql[@]}" --dbname=shop --command="SELECT rotations FROM inbox.inbox_settings")
        [ "$rotations" = 1 ] || fail "the job has succeeded, but has not rotated the ring"
        say "pg_cron: the job of docs/production.md has run"
        exit 0
        ;;
    failed)
        fail "the job failed: $("${psql[@]}" --command="SELECT return_message FROM cron.job_run_details")"
        ;;
    esac
    sleep 1
done
fail "pg_cron has not run the job within 90 seconds"
