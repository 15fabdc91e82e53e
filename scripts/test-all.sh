#!/usr/bin/env bash
# Runs all tests, with their repeats, on each Postgres in pgrx.toml, or only on MAJORS="16 18". Prints a line for each,
# and keeps the complete output in target/test-all/.

. "$(dirname "$0")/lib/common.sh"

unset PG_CONFIG

logs=$target/test-all
mkdir -p "$logs"
failed=0
summary=()
for major in ${MAJORS:-$majors}; do
    log=$logs/pg$major.log
    heading "Postgres $major: see $log"
    started=$SECONDS
    verdict=passed
    if ! (export PG=$major && scripts/setup/postgres.sh && scripts/test.sh all) &>"$log"; then
        verdict=FAILED
        failed=1
    fi
    took=$((SECONDS - started))
    count=$(grep -E '^[0-9]+ passed, [0-9]+ failed$' "$log" | tail -n 1 || true)
    line="Postgres $major: $verdict: ${count:-stopped early}, $((took / 60)) min $((took % 60)) s"
    say "$line"
    grep -E '^(FAILED|not tested): ' "$log" | sort -u | sed 's/^/    /' || true
    summary+=("$line")
done

heading "all versions"
printf '%s\n' "${summary[@]}"
# Adds up the tests. A version that stopped early counts as one failure.
printf '%s\n' "${summary[@]}" | awk '
    match($0, /[0-9]+ passed/) { ok += substr($0, RSTART, RLENGTH) }
    match($0, /[0-9]+ failed/) { bad += substr($0, RSTART, RLENGTH) }
    /FAILED/ && !/[1-9][0-9]* failed/ { bad++ }
    END { printf "%d passed, %d failed\n", ok, bad }'
exit "$failed"
