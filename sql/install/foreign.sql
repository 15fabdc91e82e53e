-- Refuses to replace or adopt an object that is not the inbox's. It runs no code of the installed version, because a
-- superuser who moves an inbox to the extension cannot trust it.
DO $$
DECLARE
    messages  regclass := to_regclass('@extschema@.sequenced_message');
    -- The installed version of inbox.sql. NULL if the inbox was an extension until now. Every object with one of the
    -- inbox's public names then counts as the inbox's.
    installed integer[] := string_to_array(substring(
        pg_get_function_sqlbody(to_regprocedure('@extschema@.inbox_version()')) FROM '[0-9.]+'), '.');
    obstacles text;
BEGIN
    SELECT string_agg(o.identity, '; ' ORDER BY o.identity) INTO obstacles
    FROM @extschema@._inbox_objects() o
    JOIN jsonb_to_recordset(current_setting('inbox_install.snapshot')::jsonb)
        AS s (catalog oid, id oid, column_name name) ON (s.catalog, s.id) = (o.catalog, o.id) AND s.column_name IS NULL
    CROSS JOIN obj_description(o.id, o.catalog::regclass::name) AS comment
    WHERE o.edition <> 'extension' AND CASE
        WHEN NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = messages AND a.attname = 'idempotence_id')
            THEN true     -- there is no inbox yet
        -- On Citus, upgrade/citus.sql has created the new tables in advance.
        WHEN o.kind = 'TABLE' AND current_setting('inbox_install.has_new_tables', true) = 'on' THEN false
        -- Internal objects have this comment, unless the inbox was restored without any.
        WHEN o.name ^@ '_inbox_' AND o.name <> '_inbox_plain_claim'
            THEN comment IS DISTINCT FROM 'internal' AND obj_description(messages, 'pg_class') IS NOT NULL
        -- A public object is foreign if the installed version is older than the one that has added its name.
        ELSE installed < CASE
            WHEN o.name IN ('sequential_inbox_load_ended', 'inbox_type', 'inbox_text', 'inbox_retry_all') THEN '{0,19}'
            WHEN o.identity ~ 'inbox_(fail[(]|receive).*,text[)]' THEN '{0,19}'
            WHEN o.name ~ '^inbox_(offset_note|note_offsets|start_reading|check_replay|allow_replay)' THEN '{0,19}'
            WHEN o.name = 'inbox_skipped_messages' OR o.identity ~ 'inbox_skip[(]bigint,' THEN '{0,18}'
            WHEN o.name ~ '^inbox_(postpone|pause|resume|paused_consumer)$' THEN '{0,6}'
            WHEN o.name ~ '^inbox_(take|put|done|poll|record_failure|fail_attempt|receive_batch|reset|run_housekeeping)'
                OR o.name ~ '^inbox_(consumers|metrics|settings|.*_status)$|former_type' THEN '{0,5}'
            WHEN o.name ~ '^inbox_(claim_(kept|returned|run)|messages|packed)'
                OR o.identity ~ '[(].*uuid' AND o.identity !~ 'claim[(]text,uuid[)]' THEN '{0,4}'::integer[]
        END
    END;
    IF obstacles IS NOT NULL THEN
        RAISE duplicate_object USING
            MESSAGE = 'the schema has other objects with the names of the inbox''s',
            DETAIL = obstacles,
            HINT = 'Rename them. Only a first installation can use another schema: an inbox there starts empty.';
    END IF;
END $$;
