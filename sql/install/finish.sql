-- Applies the list of functions, and drops the internal functions of older versions that are not on it.
--
-- A function with a SET clause is an entry point. Each session plans each of its statements once, and never plans to
-- read a whole table: a table that is small now can be large in a minute.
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
BEGIN
    FOR listed IN
        SELECT o.*, p.proconfig IS NOT NULL AS is_entry_point
        FROM @extschema@._inbox_objects() o JOIN pg_proc p ON (p.tableoid, p.oid) = (o.catalog, o.id)
    LOOP
        IF listed.is_entry_point THEN
            EXECUTE format('ALTER %s SET plan_cache_mode TO force_generic_plan', listed.target);
            EXECUTE format('ALTER %s SET enable_seqscan TO off', listed.target);
            IF listed.name <> ALL (frequent) THEN
                EXECUTE format('ALTER %s SET jit TO off', listed.target);
            END IF;
        ELSIF listed.name = ANY (inserts) AND EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'citus') THEN
            EXECUTE format('ALTER %s SET plan_cache_mode TO auto', listed.target);
        END IF;
        IF listed.is_internal THEN
            EXECUTE format('COMMENT ON %s IS %L', listed.target, 'internal');
        END IF;
    END LOOP;
    PERFORM @extschema@._inbox_drop_internals(ARRAY(SELECT o.id FROM @extschema@._inbox_objects() o));
END $$;
