#!/usr/bin/env bash
# Compares docs/reference.md with the catalog: signatures of functions, names of views and tables, the columns of
# inbox_messages, settings, and the functions of each access. sql/internals.md lists the internal tables. Compares
# docs/metrics.md with inbox_metrics(): name, type and unit. The server is the one that PGHOST, PGPORT and PGUSER (a
# superuser) name, or a new one. It must preload the library.

. "$(dirname "$0")/../lib/common.sh"
# shellcheck disable=SC2034 # used by on-server.sh
cluster_options=(--preload)
. scripts/lib/on-server.sh

database=reference_$$
trap 'on_database postgres --command="DROP DATABASE IF EXISTS $database WITH (FORCE)" 2>/dev/null' EXIT
on_database postgres --command="CREATE DATABASE $database"

# Prints a heading of the page and what stands below it, one pair on a line.
in_catalog() {
    on_database "$database" --tuples-only --no-align --field-separator=': ' <<'SQL' | sed 's/timestamp with time zone/timestamptz/g'
CREATE EXTENSION sequential_inbox;
LOAD 'sequential_inbox';
CREATE TEMPORARY VIEW function AS
    SELECT oid, proname AS name FROM pg_proc
    WHERE pronamespace = 'public'::regnamespace AND proname !~ '^_' AND 'uuid'::regtype <> ALL (proargtypes);

-- The page writes "=" for DEFAULT, no casts, and OUT arguments as a table.
SELECT 'Function', regexp_replace(regexp_replace(regexp_replace(
    replace(format('%s(%s)%s', name, pg_get_function_arguments(oid), ' → ' || pg_get_function_result(oid)), ' DEFAULT ', ' = '),
    '_inbox_no_payload(_text)?[(][)]', 'omitted', 'g'), ', OUT (.*)[)] → record', ') → TABLE(\1)'), '::[a-z ]+(\[\])?|\m(OUT|IN) ', '', 'g')
FROM function;

-- The page says that there is none.
SELECT 'Column without a comment', c.relname || '.' || a.attname
FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
WHERE c.relnamespace = 'public'::regnamespace AND c.relkind IN ('r', 'v') AND c.relname !~ '^_'
    AND col_description(c.oid, a.attnum) IS NULL;

SELECT CASE relkind WHEN 'v' THEN 'Views' ELSE 'Tables' END, relname FROM pg_class
WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'v') AND relname !~ '^_|^inbox_claim_[12]$|^inbox_packed_[1-9]';

SELECT 'inbox_messages', concat_ws(' ', attname, atttypid::regtype) FROM pg_attribute
WHERE attrelid = 'inbox_messages'::regclass;

SELECT 'Settings', concat_ws(' ', name, value) FROM inbox_setting;
SELECT 'Parameters', concat_ws(' ', name, nullif(current_setting(name), '')) FROM pg_settings
WHERE name ^@ 'sequential_inbox.' AND split_part(name, '.', 2) NOT IN (SELECT s.name FROM inbox_setting s);

BEGIN;
CREATE ROLE "docs consumer";
CREATE ROLE "docs monitor";
CREATE ROLE "docs operator";
DO $$ BEGIN
    PERFORM inbox_grant('docs consumer', 'consumer'), inbox_grant('docs monitor', 'monitor'), inbox_grant('docs operator', 'operator');
END $$;
SELECT 'Access', a.access || ' ' || string_agg(DISTINCT substr(f.name, length('inbox_') + 1) COLLATE "C", ', ')
FROM unnest(ARRAY['consumer', 'monitor', 'operator']) AS a (access)
JOIN function f ON has_function_privilege('docs ' || a.access, f.oid, 'EXECUTE')
    <> (a.access = 'operator' AND (     -- its row lists the difference from the other two
        has_function_privilege('docs consumer', f.oid, 'EXECUTE') OR has_function_privilege('docs monitor', f.oid, 'EXECUTE')))
GROUP BY a.access;
ROLLBACK;

-- A metric without a value is not returned, so this creates something of every kind.
DO $$ BEGIN
    PERFORM inbox_declare_sequence('order', '30 days', '[{"type": "placed"}]');
    PERFORM inbox_claim('billing', 'a'), inbox_receive('placed', 'a', 'one');
    PERFORM inbox_fail('billing', 'b', retry_after => '1 hour', payload => ''), inbox_fail('billing', 'c');
    PERFORM inbox_pause('billing');
    PERFORM inbox_housekeeping();
    UPDATE inbox_worker_status SET last_error_at = now();
END $$;
SELECT DISTINCT 'All', concat_ws(' ', name, type, nullif(unit, '')) FROM inbox_metrics();
SQL
}

# Prints the same for the pages: the code below a heading, and the first cells of each table row that begins with code.
on_page() {
    awk '
        function print_signature() { if (signature) print "Function: " signature; signature = "" }
        /^#/ { heading = $2 }
        /^```/ { print_signature() }
        /^inbox_/ { print_signature(); signature = $0 }
        /^    / && signature { sub(/^ +/, " "); signature = signature $0 }
        /^\| `/ && heading != "Alerts" {
            split($0, code, "`")
            gsub(/`/, "")
            split($0, cell, / *\| */)
            text = heading ~ /^(Views|Tables)$/ ? code[2] : cell[2] " " cell[3] (heading == "All" ? " " cell[4] : "")
            sub(/ +$/, "", text)
            print heading ": " text
        }
    ' docs/reference.md docs/metrics.md <(sed -n '/^## Tables$/,/^## /p' sql/internals.md)
}

documented=$(on_page | sort)
existing=$(in_catalog | sort)
diff <(say "$documented") <(say "$existing") || fail "the documentation (<) differs from the catalog (>)"
say "docs/reference.md and docs/metrics.md match the catalog"
