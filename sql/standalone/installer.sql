-- sequential_inbox @CARGO_VERSION@ as one SQL file, made from the folder sql/ by `make inbox.sql`.
--
-- It installs the inbox into the current schema, without an extension and without superuser rights. Running a newer file
-- again upgrades an installation and keeps all data. docs/managed.md explains the rest.
DO $install$
DECLARE
    home         text := quote_ident(current_schema());
    installed    text;
    search_path  text := current_setting('search_path');
    min_messages text := current_setting('client_min_messages');
    statement    text;
BEGIN
    IF home IS NULL OR translate(home, '''$' || chr(92), '') <> home THEN
        RAISE invalid_schema_name USING
            MESSAGE = 'the inbox needs a current schema whose name has no quote, dollar sign or backslash',
            HINT = 'Create a schema and select it with SET search_path.';
    ELSIF EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'sequential_inbox') THEN
        RAISE duplicate_object USING
            MESSAGE = 'this database already has the extension sequential_inbox',
            HINT = 'Use the extension. It contains everything that this file installs.';
    ELSIF to_regprocedure(home || '.inbox_version()') IS NOT NULL THEN
        EXECUTE format('SELECT %s.inbox_version()', home) INTO installed;
        IF string_to_array(installed, '.')::integer[] > string_to_array('@CARGO_VERSION@', '.')::integer[] THEN
            RAISE object_not_in_prerequisite_state USING
                MESSAGE = format('the schema %s has the newer version %s of the inbox', home, installed),
                DETAIL = 'This file has version @CARGO_VERSION@.',
                HINT = 'Run the file of that version.';
        END IF;
    END IF;

    PERFORM set_config('search_path', 'pg_catalog, pg_temp', true);
    PERFORM set_config('client_min_messages', 'warning', true);
    -- Each statement begins on a new line, and is run alone: Citus sends the text of some to other servers, and an error shows it.
    FOREACH statement IN ARRAY regexp_split_to_array(replace($script$

@include sql/standalone.list
$script$, '@extschema@', home), replace('; *(--[^~]*)?~+(?=--|ALTER|COMMENT|CREATE|DO|DROP|INSERT|REVOKE)', '~', chr(10)))
    LOOP
        EXECUTE statement;
    END LOOP;
    PERFORM set_config('client_min_messages', min_messages, true);
    PERFORM set_config('search_path', search_path, true);
END $install$;
