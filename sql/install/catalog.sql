-- Finds the objects that functions.sql and relations.sql list in the catalog. The schema may contain other objects,
-- even with the same names, and those are left alone.

-- Returns the inbox's schema. The manual's recipe for renaming the schema replaces its name in front of a dot in each
-- function. The name must therefore appear nowhere else, so this finds the schema through a qualified function name.
CREATE OR REPLACE FUNCTION @extschema@._inbox_schema() RETURNS regnamespace
LANGUAGE sql STABLE AS $$
    SELECT p.pronamespace::regnamespace FROM pg_proc p WHERE p.oid = to_regprocedure('@extschema@._inbox_schema()')
$$;

-- "kind" and "identity" are what ALTER and DROP expect, and "target" is what GRANT expects.
CREATE OR REPLACE FUNCTION @extschema@._inbox_objects()
RETURNS TABLE (catalog oid, id oid, name name, kind text, identity text, target text, owner oid, acl aclitem[],
    edition text, access text, is_internal boolean)
LANGUAGE sql STABLE AS $$
    SELECT p.tableoid, p.oid, p.proname, k.kind, p.oid::regprocedure::text,
        format('%s %s', k.kind, p.oid::regprocedure),
        p.proowner, p.proacl, f.edition, f.access, f.audience = 'internal'
    FROM @extschema@._inbox_functions() f
    JOIN pg_proc p ON p.proname = split_part(f.signature, '(', 1)::name
        AND p.pronamespace = (SELECT @extschema@._inbox_schema())
        AND f.signature = format('%s(%s)', p.proname, replace(oidvectortypes(p.proargtypes), '@extschema@.', ''))
    CROSS JOIN LATERAL (SELECT CASE p.prokind WHEN 'p' THEN 'PROCEDURE' ELSE 'FUNCTION' END) AS k (kind)
    UNION ALL
    SELECT c.tableoid, c.oid, c.relname, CASE c.relkind WHEN 'v' THEN 'VIEW' WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END,
        c.oid::regclass::text, CASE c.relkind WHEN 'S' THEN 'SEQUENCE ' ELSE 'TABLE ' END || c.oid::regclass::text,
        c.relowner, c.relacl, r.edition, NULL, false
    FROM @extschema@._inbox_relations() r
    JOIN pg_class c ON c.relname = r.name::name AND c.relnamespace = (SELECT @extschema@._inbox_schema())
        AND c.relkind::text = CASE r.holds WHEN 'nothing' THEN 'v' WHEN 'ids' THEN 'S' ELSE 'r' END
    WHERE r.edition = 'both'
        OR EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'sequential_inbox' AND e.extnamespace = c.relnamespace)
$$;

-- Drops internal functions, except those in `keep` and those that another object depends on. An upgrade calls this
-- first, and again at its end, when the new views and triggers no longer depend on the old functions.
-- standalone/version.sql explains why the listed functions must be kept.
CREATE OR REPLACE FUNCTION @extschema@._inbox_drop_internals(keep oid[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    unused text;
BEGIN
    PERFORM 'PRAGMA:disable:security_warnings';     -- for plpgsql_check: regprocedure has quoted the names
    keep := keep || ARRAY['@extschema@._inbox_functions()', '@extschema@._inbox_relations()',
        '@extschema@._inbox_relation_privileges()', '@extschema@._inbox_schema()', '@extschema@._inbox_objects()',
        '@extschema@._inbox_drop_internals(oid[])']::regprocedure[]::oid[];
    LOOP
        -- Every version marks its internal functions with this comment. If the inbox was restored without comments,
        -- the prefix of the name has to do.
        SELECT string_agg(p.oid::regprocedure::text, ', ') INTO unused
        FROM pg_proc p
        WHERE p.pronamespace = (SELECT @extschema@._inbox_schema()) AND p.proname ^@ '_inbox_' AND p.oid <> ALL (keep)
          AND (obj_description(p.oid, 'pg_proc') = 'internal'
              OR obj_description(to_regclass('@extschema@.sequenced_message'), 'pg_class') IS NULL)
          AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = p.oid);
        EXIT WHEN unused IS NULL;
        EXECUTE 'DROP ROUTINE ' || unused;
    END LOOP;
END $$;
