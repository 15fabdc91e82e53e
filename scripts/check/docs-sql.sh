#!/usr/bin/env bash
# Runs the SQL of the documentation as a user would: each ```sql block, in the order of the page. Each page has a new
# database with the inbox in the schema `inbox`, so it must qualify names or set the search_path. A block that must not
# run is marked ```text, and one that only prepares or checks an example can be in an HTML comment.
#
#     scripts/check/docs-sql.sh                    all pages
#     scripts/check/docs-sql.sh docs/recipes.md    some pages
#     INBOX_SQL=client/inbox.sql scripts/check/docs-sql.sh docs/recipes.md     without the extension
#
# A statement can state its result behind the semicolon. Columns are separated by ` | `, rows by ` ; `.
#
#     SELECT inbox_claim('billing', 'evt-7');  -- => t
#     SELECT inbox_claim(NULL, 'evt-7');       -- => ERROR 22004
#
# Any other error fails the page, and so does a warning, with which VACUUM and GRANT report a missing privilege.
#
# A page starts as the inbox's owner, which is a superuser only for the extension. A line such as `-- As an operator:`
# switches to another role, until the next such line. `extract` lists the roles.

. "$(dirname "$0")/../lib/common.sh"
# shellcheck disable=SC2034 # used by on-server.sh
cluster_options=(--conf=wal_level=logical) # or CREATE PUBLICATION warns
. scripts/lib/on-server.sh

pages=${*:-$(project_files '*.md')}
pages=$(grep --files-with-matches '^```sql$' $pages) || fail "a page is missing, or none has SQL"

scratch=$(mktemp -d)
database=docs_$$
roles=("$database"_{owner,administrator,operator,consumer,monitor})

clean_up() {
    rm -rf "$scratch"
    on_database postgres --file=- "${roles[@]/#/--command=DROP ROLE }" <<SQL
SET client_min_messages = warning;
DROP DATABASE IF EXISTS $database WITH (FORCE);
DROP DATABASE IF EXISTS ${database}_template;
-- From PostgreSQL 16 on, the memberships that a role has granted keep it from being dropped.
DROP OWNED BY ${database}_administrator;
SQL
}
trap clean_up EXIT

owner=DEFAULT
install=(--command='CREATE SCHEMA inbox; CREATE EXTENSION sequential_inbox SCHEMA inbox')
if [ -n "${INBOX_SQL:-}" ]; then
    owner=${database}_owner
    install=(--command="SET inbox_install.schema = 'inbox'" --file="$INBOX_SQL")
fi

# The roles are those of docs/production.md.
on_database postgres "${roles[@]/#/--command=CREATE ROLE }" --file=- <<SQL
ALTER ROLE ${database}_administrator CREATEROLE;
GRANT pg_read_all_stats, pg_signal_backend TO ${database}_administrator WITH ADMIN OPTION;
GRANT pg_read_all_stats, pg_signal_backend TO ${database}_operator;
CREATE DATABASE ${database}_template OWNER ${database}_owner TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C';
SQL
on_database "${database}_template" --output=/dev/null --command="SET SESSION AUTHORIZATION $owner" "${install[@]}" \
    --command="SELECT inbox.inbox_grant('${database}_' || it, it) FROM unnest('{operator,consumer,monitor}'::text[]) AS it"

# extract PAGE: prints its SQL as a psql script with the same line numbers, and writes the stated results to `stated`.
extract() {
    awk -v stated="$scratch/stated" -v owner="$owner" -v prefix="${database}_" '
        function refuse(reason) { print FILENAME ":" NR ": " reason >"/dev/stderr"; exit 1 }
        BEGIN {
            role["-- As the inbox\047s owner:"] = owner
            role["-- As a superuser:"] = "DEFAULT"
            role["-- As an administrator:"] = prefix "administrator"
            role["-- As an operator:"] = prefix "operator"
            role["-- As a consumer:"] = prefix "consumer"
            role["-- As a monitor:"] = prefix "monitor"
            printf "SET SESSION AUTHORIZATION %s;", owner
        }
        /^<!--/ { is_hidden = 1 }
        /-->$/ { is_hidden = 0 }
        /^```/ { is_sql = /^```sql$/; print ""; next }
        !is_sql { print ""; next }
        is_hidden && /^-- As |search_path/ { refuse("readers must see the role and the search_path") }
        /^-- As / {
            if (!($0 in role)) refuse("there is no such role")
            $0 = "SET SESSION AUTHORIZATION " role[$0] ";"
        }
        match($0, /; *-- => /) {
            result = substr($0, RSTART + RLENGTH)
            print NR ": " result >stated
            $0 = substr($0, 1, RSTART - 1) " \\g |sed \047s/^/" NR ": /\047"
        }
        { print }' "$1"
}

# run: prints the results, errors and warnings of its statements, one for each line number.
run() (
    cd "$scratch" # a page can write files
    psql --no-psqlrc --quiet --dbname="$database" --output=/dev/null --tuples-only --no-align --field-separator=' | ' \
        --record-separator=' ; ' --pset=null=NULL --set=VERBOSITY=sqlstate --file="$scratch/script" 2>&1 |
        sed -En 's/^psql:[^:]*:([0-9]+): (ERROR|WARNING|error): */\1: \2 /; /^[0-9]+: /p' | sort --numeric-sort
)

wrong=0
for page in $pages; do
    on_database postgres --command="CREATE DATABASE $database OWNER ${database}_owner TEMPLATE ${database}_template"
    : >"$scratch/stated"
    extract "$page" >"$scratch/script"
    run >"$scratch/actual"
    if diff "$scratch/stated" "$scratch/actual" >"$scratch/difference"; then
        say "$page: $(wc -l <"$scratch/stated") results as stated"
    else
        say "$page is wrong: < stated, > actual, after the line number"
        grep '^[<>]' "$scratch/difference"
        wrong=1
    fi
    on_database postgres --command="DROP DATABASE $database WITH (FORCE)"
done
exit "$wrong"
