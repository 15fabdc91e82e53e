-- Notes the objects of the schema and their privileges before the script changes anything. install/access.sql and
-- install/foreign.sql need that to tell old objects from new ones.
DO $$
BEGIN
    PERFORM set_config('inbox_install.snapshot', coalesce(jsonb_agg(o), '[]')::text, true)
    FROM (
        SELECT p.tableoid, p.oid, p.proname, NULL::name, p.proowner, p.proacl::text
        FROM pg_proc p WHERE p.pronamespace = '@extschema@'::regnamespace
        UNION ALL
        SELECT c.tableoid, c.oid, c.relname, a.name, c.relowner, a.acl::text
        FROM pg_class c
        CROSS JOIN LATERAL (
            SELECT NULL::name, c.relacl
            UNION ALL
            SELECT t.attname, t.attacl FROM pg_attribute t WHERE t.attrelid = c.oid AND t.attnum > 0) AS a (name, acl)
        WHERE c.relnamespace = '@extschema@'::regnamespace AND c.relkind IN ('r', 'v', 'S')
    ) AS o (catalog, id, name, column_name, owner, acl);
END $$;
