#!/usr/bin/env bash
# Runs the SQL of the documentation: each ```sql block, in the order of the page. Each page has a new database with the
# extension. A block that must not run is marked ```text, and one that only prepares or checks an example
# can be in an HTML comment.
#
#     scripts/check/docs-sql.sh                    all pages
#     scripts/check/docs-sql.sh docs/recipes.md    some pages
#     INBOX_SQL=client/inbox.sql scripts/check/docs-sql.sh docs/recipes.md     without the extension
#
# A statement can state its result behind the semicolon. Columns are separated by ` | `, rows by ` ; `.
#
#     SELECT inbox_claim('billing', 'evt-7');  -- => t
#     SELECT inbox_claim(NULL, 'evt-7');       -- => ERROR 22004

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/on-server.sh

pages=${*:-$(project_files '*.md')}
pages=$(grep --files-with-matches '^```sql$' $pages) || fail "a page is missing, or none has SQL"

scratch=$(mktemp -d)
database=docs_$$
trap 'rm -rf "$scratch"; on_database postgres --command="DROP DATABASE IF EXISTS $database WITH (FORCE)" 2>/dev/null' EXIT

install=--command='CREATE EXTENSION sequential_inbox'
installed='^CREATE EXTENSION sequential_inbox'      # a page cannot install it again
if [ -n "${INBOX_SQL:-}" ]; then
    install=--file=$INBOX_SQL
    installed='^CREATE EXTENSION (IF NOT EXISTS )?sequential_inbox'
fi

# extract PAGE: prints its SQL as a psql script with the same line numbers, and writes the stated results to `stated`.
extract() {
    awk -v stated="$scratch/stated" -v installed="$installed" '
        /^```/ { is_sql = /^```sql$/; print ""; next }
        !is_sql { print ""; next }
        match($0, /; *-- => /) {
            result = substr($0, RSTART + RLENGTH)
            print NR ": " result >stated
            $0 = substr($0, 1, RSTART - 1) " \\g |sed \047s/^/" NR ": /\047"
        }
        $0 ~ installed { print ""; next }
        { print }' "$1"
}

# run: prints the results and errors of its statements, one for each line number.
run() {
    psql --no-psqlrc --quiet --dbname="$database" --output=/dev/null --tuples-only --no-align --field-separator=' | ' \
        --record-separator=' ; ' --pset=null=NULL --set=VERBOSITY=sqlstate --file="$scratch/script" 2>&1 |
        sed -n 's|^psql:[^:]*:\([0-9]*\): ERROR: *|\1: ERROR |; /^[0-9]*: /p' | sort --numeric-sort
}

wrong=0
for page in $pages; do
    on_database postgres --command="CREATE DATABASE $database TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'"
    # These pages install into a schema that is not in the search_path.
    case ${page#docs/} in
    README.md | client/README.md | how-it-works.md | python.md | node.md | spring.md | rust.md | production.md | without-a-client.md) schema=inbox ;;
    *) schema=public ;;
    esac
    on_database "$database" --output=/dev/null \
        --command="SET client_min_messages = warning; CREATE SCHEMA IF NOT EXISTS $schema; SET search_path = $schema" "$install"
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
