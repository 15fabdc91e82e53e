-- Applies the list of functions, and drops the internal functions of older versions that are not on it.
DO $$
DECLARE
    listed record;
BEGIN
    -- Citus has no generic plan for INSERT ... SELECT.
    IF EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'citus') THEN
        FOR listed IN SELECT o.* FROM @extschema@._inbox_objects() o JOIN pg_proc p ON p.oid = o.id
            WHERE o.kind = 'FUNCTION' AND p.prosrc ~ 'INSERT INTO [^;]*SELECT' LOOP
            EXECUTE format('ALTER %s SET plan_cache_mode TO auto', listed.target);
        END LOOP;
    END IF;
    FOR listed IN SELECT o.* FROM @extschema@._inbox_objects() o
        WHERE o.name ^@ '_inbox_' AND o.name <> '_inbox_plain_claim' LOOP
        EXECUTE format('COMMENT ON %s %s IS %L', listed.kind, listed.identity, 'internal');
    END LOOP;
    PERFORM @extschema@._inbox_drop_internals(ARRAY(SELECT o.id FROM @extschema@._inbox_objects() o));
END $$;
