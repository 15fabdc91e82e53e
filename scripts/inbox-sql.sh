#!/usr/bin/env bash
# Writes the inbox as one SQL file, for servers on which no extension can be installed: to client/inbox.sql, or to the file $1.

# shellcheck source=scripts/common.sh
. "$(dirname "$0")/common.sh"

version=$(project_version)
{
    cat <<HEADER
-- sequential_inbox $version as one SQL file, made from the folder sql/ by \`make inbox.sql\`.
--
-- It installs the inbox into the current schema, without an extension and without superuser rights. Running a newer file
-- again upgrades an installation and keeps all data. docs/managed.md explains the rest.
DO \$install\$
DECLARE
    home         text := quote_ident(current_schema());
    installed    text;
    search_path  text := current_setting('search_path');
    min_messages text := current_setting('client_min_messages');
    statement    text;
BEGIN
    IF home IS NULL OR translate(home, '''\$' || chr(92), '') <> home THEN
        RAISE invalid_schema_name USING
            MESSAGE = 'the inbox needs a current schema whose name has no quote, dollar sign or backslash',
            HINT = 'Create a schema and select it with SET search_path.';
    ELSIF EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'sequential_inbox') THEN
        RAISE duplicate_object USING
            MESSAGE = 'this database already has the extension sequential_inbox',
            HINT = 'Use the extension. It contains everything that this file installs.';
    ELSIF to_regprocedure(home || '.inbox_version()') IS NOT NULL THEN
        EXECUTE format('SELECT %s.inbox_version()', home) INTO installed;
        IF string_to_array(installed, '.')::integer[] > string_to_array('$version', '.')::integer[] THEN
            RAISE object_not_in_prerequisite_state USING
                MESSAGE = format('the schema %s has the newer version %s of the inbox', home, installed),
                DETAIL = 'This file has version $version.',
                HINT = 'Run the file of that version.';
        END IF;
    END IF;

    PERFORM set_config('search_path', 'pg_catalog, pg_temp', true);
    PERFORM set_config('client_min_messages', 'warning', true);
    -- Each statement begins on a new line, and is run alone: Citus sends the text of some to other servers, and an error shows it.
    FOREACH statement IN ARRAY regexp_split_to_array(replace(\$script\$

CREATE OR REPLACE FUNCTION @extschema@.inbox_version() RETURNS text
LANGUAGE sql RETURN '$version';
COMMENT ON FUNCTION @extschema@.inbox_version IS 'returns the version of the inbox';

-- A session can only switch its notifications off. All other settings are in the table inbox_setting.
CREATE OR REPLACE FUNCTION @extschema@._inbox_read_parameter(name text) RETURNS text
LANGUAGE sql STABLE RETURN CASE WHEN name = 'notify' AND current_setting('sequential_inbox.notify', true) = 'off' THEN 'off' END;

HEADER
    sql_files | grep -vE '/(filter|worker|statistics|metrics|deprecated)' | sed 's,extension/compiled,standalone/uncompiled,' | xargs cat
    cat <<'FOOTER'
$script$, '@extschema@', home), replace('; *(--[^~]*)?~+(?=--|ALTER|COMMENT|CREATE|DO|DROP|INSERT|REVOKE)', '~', chr(10)))
    LOOP
        EXECUTE statement;
    END LOOP;
    PERFORM set_config('client_min_messages', min_messages, true);
    PERFORM set_config('search_path', search_path, true);
END $install$;
FOOTER
} >"${1:-client/inbox.sql}"
