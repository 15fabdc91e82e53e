-- Retention: ends and deletes sequence instances, deletes dead letters, and rotates the ring.

-- Other joins than nested loops would read all instances or all claims.
CREATE OR REPLACE FUNCTION @extschema@.inbox_housekeeping(batch_size integer DEFAULT 1000)
RETURNS TABLE (closed bigint, expired bigint, removed bigint, rotated boolean, more boolean)
LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_hashjoin TO off SET enable_mergejoin TO off AS $$
DECLARE
    now        timestamptz := clock_timestamp();
    instance   @extschema@.sequence_instance;
    ended      bigint[];
    kept       bigint;
    has_locked boolean;
BEGIN
    IF (batch_size >= 1) IS NOT TRUE THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('batch_size must be at least 1: %s', batch_size),
            'It limits how many instances and dead letters one call ends or deletes.', 'Leave it out for the default.');
    END IF;
    closed := 0;
    expired := 0;
    removed := 0;
    rotated := false;
    more := false;
    IF pg_is_in_recovery() THEN
        RETURN NEXT;
        RETURN;
    END IF;

    -- A new declaration locks this table first and instances later. The same order here prevents a deadlock.
    LOCK TABLE @extschema@.sequence_instance IN ROW EXCLUSIVE MODE;
    kept := @extschema@._inbox_keep_streams(batch_size);
    -- An uncommitted claim locks its instance, so this skips the instance.
    FOR instance IN
        SELECT i.*
        FROM @extschema@.sequence_type s
        JOIN @extschema@.sequence_instance i ON i.name = s.name
        WHERE i.state = 'OPEN' AND i.retain_until BETWEEN '-infinity' AND now AND i.retain_until < now - s.expiry_grace
          AND NOT @extschema@._inbox_is_stream(s.ordering, s.required_types)
        LIMIT batch_size
        FOR UPDATE OF i SKIP LOCKED
    LOOP
        IF @extschema@._inbox_is_complete(instance) THEN
            PERFORM @extschema@._inbox_end_instance(instance.id, 'CLOSED', false, NULL);
            closed := closed + 1;
        ELSE
            PERFORM @extschema@._inbox_end_instance(instance.id, 'EXPIRED', false, 'the sequence instance expired');
            expired := expired + 1;
        END IF;
    END LOOP;

    ended := @extschema@._inbox_removable_instances(NULL, batch_size);
    ended := ARRAY(SELECT i.id FROM @extschema@.sequence_instance i WHERE i.id = ANY (ended) FOR UPDATE SKIP LOCKED);
    ended := @extschema@._inbox_removable_instances(ended, batch_size);     -- a message may have arrived before the lock
    DELETE FROM @extschema@.sequence_instance i WHERE i.id = ANY (ended);
    GET DIAGNOSTICS removed = ROW_COUNT;

    more := greatest(kept, closed + expired, removed, @extschema@._inbox_remove_dead_letters(batch_size),
        @extschema@._inbox_remove_kept_claims(batch_size)) >= batch_size;
    SELECT e.rotated, e.has_locked INTO rotated, has_locked FROM @extschema@._inbox_empty_tables() AS e;
    -- If the ring is locked, new claims wait until this transaction ends. So the next call goes on.
    more := more OR CASE
        WHEN has_locked THEN EXISTS (SELECT FROM @extschema@.inbox_claim_run)
        ELSE @extschema@._inbox_write_filter() OR @extschema@._inbox_pack(least(batch_size, 10000) * 500)
    END;
    RETURN NEXT;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_housekeeping IS
    'closes, expires and deletes sequence instances, and deletes expired claims and dead letters, one batch for each call';
