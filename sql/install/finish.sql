-- Applies the list of functions, and drops the internal functions of older versions that are not on it.
--
-- A function with a SET clause is an entry point, and gets the planner defaults here, except those that it sets itself.
-- With them, each session plans each statement once, and never plans to read a whole table: a table that is small now
-- can be large in a minute.
DO $$
DECLARE
    -- Postgres would JIT-compile a statement at each call if it may find many rows. The functions that every message
    -- needs do without "jit = off", because a setting takes time, too. They read few rows.
    frequent name[] := '{_inbox_claim_batch, _inbox_claim_plain, _inbox_claim_sequenced, _inbox_receive,
        _inbox_resolve_failure, _inbox_try_claim, inbox_try_claim}';
    -- Citus has no generic plan for their INSERT ... SELECT.
    inserts  name[] := '{_inbox_accept_batch, _inbox_create_instances, _inbox_insert_claims,
        _inbox_insert_new_claims, _inbox_insert_plain_claims}';
    listed   record;
    setting  text;
BEGIN
    FOR listed IN
        SELECT o.*, p.proconfig
        FROM @extschema@._inbox_objects() o JOIN pg_proc p ON (p.tableoid, p.oid) = (o.catalog, o.id)
    LOOP
        IF listed.proconfig IS NOT NULL THEN
            FOREACH setting IN ARRAY '{plan_cache_mode=force_generic_plan, enable_seqscan=off, jit=off}'::text[] LOOP
                CONTINUE WHEN setting = 'jit=off' AND listed.name = ANY (frequent)
                    OR listed.proconfig::text ~ split_part(setting, '=', 1);
                EXECUTE format('ALTER %s SET %s', listed.target, setting);
            END LOOP;
        ELSIF listed.name = ANY (inserts) AND EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'citus') THEN
            EXECUTE format('ALTER %s SET plan_cache_mode TO auto', listed.target);
        END IF;
    END LOOP;
    FOR listed IN SELECT o.* FROM @extschema@._inbox_objects() o
        WHERE o.name ^@ '_inbox_' AND o.name <> '_inbox_plain_claim' LOOP
        EXECUTE format('COMMENT ON %s %s IS %L', listed.kind, listed.identity, 'internal');
    END LOOP;
    PERFORM @extschema@._inbox_drop_internals(ARRAY(SELECT o.id FROM @extschema@._inbox_objects() o));
END $$;
