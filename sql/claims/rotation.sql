-- Rotates the ring, and empties the tables of expired claims.

-- Returns when the ring may be rotated. The table that is emptied must have been sealed for a whole retention. The
-- current table must have been in use for half of one, so that rotations come at regular intervals. If the current table is full, it
-- is enough that the claims of the other one are packed. The minute is for pg_dump, which locks tables after its snapshot.
CREATE OR REPLACE FUNCTION @extschema@._inbox_next_rotation(ring @extschema@.inbox_claim_ring) RETURNS timestamptz
LANGUAGE plpgsql STABLE SET search_path FROM CURRENT AS $$
DECLARE
    retention interval := @extschema@._inbox_read_setting('claim_retention');
BEGIN
    RETURN least(
        greatest(ring.oldest_sealed_at + retention, ring.sealed_at + retention / 2),
        CASE
            WHEN NOT @extschema@._inbox_is_full(ring) THEN NULL
            WHEN ring.oldest_sealed_at = '-infinity' THEN '-infinity'
            ELSE ring.packed_at + interval '1 minute'
        END);
END $$;

-- Returns the runs whose tables can be emptied: expired ones, and those that were merged before the snapshot of any dump. What is in
-- inbox_claim_kept is deleted before its claim.
CREATE OR REPLACE FUNCTION @extschema@._inbox_old_runs() RETURNS SETOF @extschema@.inbox_claim_run
LANGUAGE plpgsql STABLE AS $$
DECLARE
    now       timestamptz := clock_timestamp();
    retention interval := @extschema@._inbox_read_setting('claim_retention');
BEGIN
    RETURN QUERY SELECT r.* FROM @extschema@.inbox_claim_run r
    WHERE r.state = 'REPLACED' AND r.changed_at < now - interval '1 minute'
       OR r.state = 'READY' AND r.claimed_to < now - retention
          AND NOT EXISTS (SELECT FROM @extschema@.inbox_claim_kept k WHERE k.claimed_at <= r.claimed_to)
          AND NOT EXISTS (     -- a new run could take its table
              SELECT FROM @extschema@.inbox_claim_run m WHERE m.state = 'MERGING' AND r.id = ANY (m.sources));
END $$;

-- If it is time, empties the oldest table of the ring and makes it the current one. Also empties the tables of old runs. Gives up if
-- another transaction is in the way. If this has locked the ring, new claims wait until this transaction ends.
CREATE OR REPLACE FUNCTION @extschema@._inbox_empty_tables(OUT rotated boolean, OUT has_locked boolean)
LANGUAGE plpgsql AS $$
DECLARE
    ring        @extschema@.inbox_claim_ring := @extschema@._inbox_read_ring();
    old_timeout text;
    now         timestamptz;
    due         timestamptz;
    next        text;
    has_rows    boolean := false;
    run         @extschema@.inbox_claim_run;
BEGIN
    rotated := false;
    has_locked := false;
    -- A transaction does not wait for its own lock, so it must not rotate after it has written a claim.
    IF clock_timestamp() < @extschema@._inbox_next_rotation(ring) AND NOT EXISTS (SELECT FROM @extschema@._inbox_old_runs()) OR EXISTS (
        SELECT FROM pg_locks l
        WHERE l.pid = pg_backend_pid() AND l.relation = '@extschema@.inbox_claim_ring'::regclass AND l.mode ^@ 'Row')
    THEN
        RETURN;
    END IF;

    -- An error in this block releases its locks immediately.
    BEGIN
        old_timeout := @extschema@._inbox_set_lock_timeout(@extschema@._inbox_read_setting('rotation_lock_timeout'));
        LOCK TABLE @extschema@.inbox_claim_ring IN EXCLUSIVE MODE;
        now := clock_timestamp();     -- all claims were committed before this
        ring := @extschema@._inbox_read_ring();
        IF ring IS NULL THEN     -- only the schema of inbox.sql was restored
            INSERT INTO @extschema@.inbox_claim_ring AS r VALUES (0, '-infinity', '-infinity') RETURNING r.* INTO ring;
        END IF;

        FOR run IN SELECT * FROM @extschema@._inbox_old_runs() LOOP
            EXECUTE format('LOCK TABLE @extschema@.inbox_packed_%s IN ACCESS EXCLUSIVE MODE NOWAIT', run.id);
            EXECUTE format('TRUNCATE @extschema@.inbox_packed_%s', run.id);
            DELETE FROM @extschema@.inbox_claim_run r WHERE r.id = run.id;
        END LOOP;

        -- Another transaction may have just rotated the ring. Citus cannot compute this time in a condition with a table.
        due := @extschema@._inbox_next_rotation(ring);
        IF now >= due AND (ring.packed_at IS NOT NULL OR NOT EXISTS (
            SELECT FROM @extschema@.inbox_claim_kept k WHERE k.claimed_at <= ring.oldest_sealed_at))
        THEN
            -- Do not wait for this lock. New claims are already waiting at the gate, and a parallel pg_dump fails if another
            -- session waits for an exclusive lock on a table that it is dumping.
            next := '@extschema@.inbox_claim_' || (ring.generation + 1) % 3;
            EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE NOWAIT', next);
            IF ring.oldest_sealed_at = '-infinity' THEN
                EXECUTE format('SELECT EXISTS (SELECT FROM %s)', next) INTO has_rows;
            END IF;
            IF has_rows THEN
                -- A dump is being restored, and the ring's row is still missing. The age of these claims is unknown.
                ring.oldest_sealed_at := now;
            ELSE
                EXECUTE format('TRUNCATE %s', next);
                DELETE FROM @extschema@.sequenced_message m
                WHERE m.sequence_instance_id IS NULL AND m.state = 'SKIPPED' AND NOT EXISTS (
                    SELECT FROM @extschema@._inbox_plain_claim c WHERE c.consumer = m.message_type AND c.message_id = m.idempotence_id);
                rotated := true;
            END IF;
        END IF;

        -- A new row makes older snapshots fail with 40001, which an UPDATE does not do if the key stays the same.
        DELETE FROM @extschema@.inbox_claim_ring r WHERE r.generation = ring.generation;
        IF rotated THEN
            ring.generation := ring.generation + 1;
            ring.oldest_sealed_at := ring.sealed_at;
            ring.sealed_at := now;
            ring.packed_to := NULL;
            ring.packed_at := NULL;
        END IF;
        ring.runs := @extschema@._inbox_ready_runs();
        INSERT INTO @extschema@.inbox_claim_ring VALUES (ring.*);
        PERFORM @extschema@._inbox_set_lock_timeout(old_timeout);
        has_locked := true;
    EXCEPTION
        WHEN lock_not_available THEN
            rotated := false;
        WHEN internal_error THEN
            -- This is how Citus reports a lock timeout on another node.
            IF NOT SQLERRM ^@ 'failure on connection' THEN
                RAISE;
            END IF;
            rotated := false;
    END;
END $$;
DROP FUNCTION IF EXISTS @extschema@._inbox_rotate();

-- Deletes what inbox_claim_kept has of expired claims, and the notes that no run needs any more.
CREATE OR REPLACE FUNCTION @extschema@._inbox_remove_kept_claims(batch_size integer) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    ring           @extschema@.inbox_claim_ring := @extschema@._inbox_read_ring();
    claimed_before timestamptz := clock_timestamp() - @extschema@._inbox_read_setting('claim_retention')::interval;
    removed        bigint;
BEGIN
    DELETE FROM @extschema@.inbox_claim_returned b
    WHERE b.generation <= least(ring.generation - 2, (SELECT min(r.generation) FROM @extschema@.inbox_claim_run r));
    WITH expired AS (
        DELETE FROM @extschema@.inbox_claim_kept c
        WHERE c.ctid = ANY (ARRAY(
            SELECT k.ctid FROM @extschema@.inbox_claim_kept k WHERE k.claimed_at < claimed_before
            ORDER BY k.claimed_at LIMIT batch_size FOR UPDATE SKIP LOCKED))
        RETURNING c.consumer, c.message_id),
    skipped AS (
        DELETE FROM @extschema@.sequenced_message m USING expired e
        WHERE m.message_type = e.consumer AND m.idempotence_id = e.message_id AND m.sequence_instance_id IS NULL AND m.state = 'SKIPPED')
    SELECT count(*) INTO removed FROM expired;
    RETURN removed;
END $$;
