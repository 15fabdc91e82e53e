# Sourced, after common.sh, by scripts that run the programs of the manual. To run one, they also need on-server.sh.
# shellcheck shell=bash
# shellcheck disable=SC2154,SC2016 # common.sh sets the variables, and the backticks are Markdown

# page_code PAGE LANGUAGE: prints the page's first block of this language.
page_code() { awk -v start='```'"$2" 'is_code && /^```/ { exit } is_code; $0 == start { is_code = 1 }' "$root/$1"; }

# run_page_program PAGE COMMAND…: runs the program of a client's page in a new database with the page's SQL. It must
# print the outcomes that the page states, and then process both messages once and in order.
run_page_program() (
    page=$1 database=page_$$ host=$PGHOST log=$(mktemp) program=
    [[ $host != /* ]] || host=127.0.0.1 # JDBC has no Unix sockets
    trap '[ -z "$program" ] || kill "$program" || true; wait; rm "$log"
        on_database postgres --command="DROP DATABASE $database WITH (FORCE)"' EXIT
    on_database postgres --command="CREATE DATABASE $database"
    on_database "$database" --output=/dev/null --command="SET inbox_install.schema = 'inbox'" \
        --file="$root/client/inbox.sql" --command="$(page_code "$page" sql)"

    DATABASE_URL=postgres://$PGUSER@$host:$PGPORT/$database PYTHONUNBUFFERED=1 \
        SPRING_DATASOURCE_URL="jdbc:postgresql://$host:$PGPORT/$database?user=$PGUSER" "${@:2}" >"$log" 2>&1 &
    program=$!
    stated=$(sed -n 's/^It prints the \[outcomes\]\([^`]*\)\(.*\)\. Two .*/\2/p' "$root/$page" | sed 's/`\(, \| and \)`/\n/g; s/`//g')
    for _ in {1..600}; do
        printed=$(grep -xF "${stated:?$page states no outcomes}" "$log" || true)
        effects=$(on_database "$database" --tuples-only --no-align \
            --command="SELECT string_agg(id, ' ' ORDER BY n) FROM payment")
        if [ "$printed" = "$stated" ] && [ "$effects" = "evt-1 evt-2" ]; then
            say "ok the program of $page"
            return
        fi
        kill -0 "$program" || break
        sleep 0.5
    done
    fail "the program of $page has processed '$effects', and printed: $(tail -n 60 "$log")"
)
