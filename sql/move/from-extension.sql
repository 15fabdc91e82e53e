-- Makes an inbox independent of the extension, as a superuser. No data is copied. Run inbox.sql in the same schema
-- next, before any service uses the inbox again.
DO $$
DECLARE
    target   regnamespace := (SELECT e.extnamespace FROM pg_extension e WHERE e.extname = 'sequential_inbox');
    old_path text := current_setting('search_path');
    object   record;
    leftover text[];
BEGIN
    PERFORM set_config('search_path', 'pg_catalog, pg_temp', true);
    PERFORM set_config('client_min_messages', 'warning', true);
    ALTER EXTENSION sequential_inbox UPDATE;     -- older versions do not list their objects
    -- Without the extension, the server parameters no longer apply, so copy their values into inbox_setting.
    EXECUTE format(
        'UPDATE %1$s.inbox_setting s SET value = coalesce(%1$s._inbox_read_lasting_parameter(s.name), s.value)',
        target);
    EXECUTE format($q$SELECT array_agg(o.kind || ' IF EXISTS ' || o.identity) FROM %s._inbox_objects() o
        WHERE o.edition = 'extension'$q$, target)
    INTO leftover;
    FOR object IN
        SELECT i.type, i.identity
        FROM pg_depend d
        JOIN pg_extension e ON e.oid = d.refobjid AND e.extname = 'sequential_inbox'
        CROSS JOIN LATERAL pg_identify_object(d.classid, d.objid, d.objsubid) AS i
        WHERE d.refclassid = 'pg_extension'::regclass AND d.deptype = 'e'
          AND i.type IN ('function', 'procedure', 'table', 'view', 'sequence', 'type')
          -- Since PostgreSQL 17, array and row types are members, too. They leave together with their domain or table.
          AND NOT (i.type = 'type'
              AND EXISTS (SELECT FROM pg_depend o WHERE (o.classid, o.objid, o.deptype) = (d.classid, d.objid, 'i')))
    LOOP
        EXECUTE format('ALTER EXTENSION sequential_inbox DROP %s %s', object.type, object.identity);
    END LOOP;
    DROP EXTENSION sequential_inbox;
    FOR i IN 1 .. cardinality(leftover) LOOP
        EXECUTE format('DROP %s CASCADE', leftover[i]);
    END LOOP;
    PERFORM set_config('search_path', old_path, true);
END $$;
