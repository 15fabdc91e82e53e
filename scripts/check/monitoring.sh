#!/usr/bin/env bash
# Checks the files in monitoring/. Alerts and dashboard may only use metrics that inbox_metrics() returns. The tests of the
# alerts must pass, and a role with monitor access must be able to run the queries of the exporter.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh
# shellcheck disable=SC2034 # used by on-server.sh
cluster_options=(--preload)
. scripts/lib/on-server.sh
need_command promtool prometheus

on_database postgres --output=/dev/null <<'SQL'
CREATE EXTENSION sequential_inbox;
CREATE ROLE monitor;
SELECT inbox_grant('monitor', 'monitor');
SQL
known=$(on_database postgres --tuples-only --no-align --command="
    SELECT DISTINCT (regexp_matches(pg_get_functiondef('inbox_metrics'::regproc),
        '''(sequential_inbox_[a-z_]+)''::text, *''(?:info|gauge|counter)', 'g'))[1]")
used=$(grep -ohE 'sequential_inbox_[a-z_]+' monitoring/alerts.yml monitoring/grafana.json | sort -u)
unknown=$(comm -13 <(sort -u <<<"$known") <(printf '%s\n' "$used"))
[ -z "$unknown" ] || fail "inbox_metrics() does not return: $unknown"
say "$(wc -l <<<"$used") metrics are known"

promtool check rules monitoring/alerts.yml
promtool test rules monitoring/alerts_test.yml

# Each metric has a name, a value and a column in the query.
file=monitoring/sql_exporter.yml
for metric in $known; do
    [ "$(grep -cw "$metric" "$file")" = 3 ] || fail "$file does not export $metric"
done
sed -n '/query: |/,/^$/p' "$file" | sed 1d >"$target/query.sql"
on_database postgres --output=/dev/null --command="SET ROLE monitor" --file="$target/query.sql"
say "$file: the query runs, and has all metrics"
