-- Rotates the ring of claim tables, and empties the tables of expired claims. ring.sql explains the ring, and
-- packed.sql the runs of packed claims. The gate is the table lock of inbox_claim_ring. To close it is to take it in
-- EXCLUSIVE mode, which waits for all transactions with claims, and makes new claims wait.
-- Access: operator.

-- Returns when the ring may be rotated. The oldest table, which is then emptied, must have been sealed for a whole
-- retention. The current table must have been in use for half of one, so that rotations come at regular intervals. If
-- the current table is full, it is enough that the claims of the oldest table are packed.
-- Access: any.
CREATE OR REPLACE FUNCTION @extschema@._inbox_next_rotation(ring @extschema@.inbox_claim_ring) RETURNS timestamptz
LANGUAGE plpgsql STABLE SET search_path FROM CURRENT AS $$
DECLARE
    now       timestamptz := clock_timestamp();
    -- Months and days vary in length. In seconds, this agrees with _inbox_has_expired(), which counts back from now.
    retention interval := make_interval(
        secs => date_part('epoch', now - (now - @extschema@._inbox_ring_retention())));
BEGIN
    RETURN least(
        greatest(ring.oldest_sealed_at + retention, ring.sealed_at + retention / 2),
        CASE
            WHEN NOT @extschema@._inbox_is_full(ring) THEN NULL
            WHEN ring.oldest_sealed_at = '-infinity' THEN '-infinity'
            ELSE ring.packed_at
        END);
END $$;

-- Whether inbox_claim_kept has a row for a claim that was made at or before claimed_to. Such a row must be deleted
-- before its claim is. Otherwise, it would seem to belong to the next claim of the same message.
CREATE OR REPLACE FUNCTION @extschema@._inbox_has_kept_claims(claimed_to timestamptz) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM @extschema@.inbox_claim_kept k WHERE k.claimed_at <= claimed_to);
END $$;

-- Whether a rotation is due, and nobody needs the rows of the oldest table: they have expired, or every snapshot finds
-- them in runs.
CREATE OR REPLACE FUNCTION @extschema@._inbox_may_rotate(ring @extschema@.inbox_claim_ring) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF clock_timestamp() < @extschema@._inbox_next_rotation(ring)
        OR @extschema@._inbox_has_readers(('@extschema@.inbox_claim_' || (ring.generation + 1) % 3)::regclass)
    THEN
        RETURN false;
    ELSIF @extschema@._inbox_has_expired(ring.oldest_sealed_at) THEN
        RETURN ring.packed_at IS NOT NULL OR NOT @extschema@._inbox_has_kept_claims(ring.oldest_sealed_at);
    ELSIF ring.packed_at IS NULL THEN
        RETURN false;
    END IF;
    -- Every snapshot must see the finished packing, that is, the current version of the ring's row. This uses the row's
    -- xmin, because a transaction id that is stored in a column would be wrong after a restore.
    RETURN @extschema@._inbox_is_visible_to_all(
            (SELECT r.xmin FROM @extschema@.inbox_claim_ring r WHERE r.generation = ring.generation), ring.packed_at)
        AND @extschema@._inbox_packing_is_complete(ring);
END $$;

-- Returns the runs that nobody needs: expired ones, and those whose claims every snapshot finds in a merged run.
CREATE OR REPLACE FUNCTION @extschema@._inbox_old_runs(ring @extschema@.inbox_claim_ring)
RETURNS @extschema@.inbox_claim_run[]
LANGUAGE plpgsql AS $$
BEGIN
    -- inbox_claim_ring.runs and inbox_claim_run both list the runs. If they differ, a restore has loaded only one of
    -- the two tables so far, and nothing may be emptied.
    IF ring.runs IS DISTINCT FROM @extschema@._inbox_ready_runs() THEN
        RETURN '{}';
    -- Citus has no runs, and cannot run the next statement.
    ELSIF NOT EXISTS (SELECT FROM @extschema@.inbox_claim_run) THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(
        SELECT r FROM @extschema@.inbox_claim_run r
        WHERE CASE
            WHEN EXISTS (SELECT FROM @extschema@.inbox_claim_run m WHERE m.state = 'MERGING' AND r.id = ANY (m.sources))
                -- Keep the sources of an unfinished merge. If one were freed, a new run could take its table, and would
                -- be merged in its place.
                THEN false
            WHEN @extschema@._inbox_has_expired(r.claimed_to)
                THEN r.state <> 'READY' OR NOT @extschema@._inbox_has_kept_claims(r.claimed_to)
            ELSE r.state = 'REPLACED' AND @extschema@._inbox_is_visible_to_all(r.xmin, r.changed_at) AND NOT EXISTS (
                SELECT FROM @extschema@.inbox_claim_run m
                WHERE m.state = 'READY' AND m.claimed_from <= r.claimed_from AND m.claimed_to >= r.claimed_to
                  AND NOT @extschema@._inbox_is_intact(m))
        END AND NOT @extschema@._inbox_has_readers(('@extschema@.inbox_packed_' || r.id)::regclass));
END $$;

-- Empties the oldest table and makes it the current one. Returns the new row for inbox_claim_ring, which the caller
-- stores. Expects the gate to be closed, and takes the exclusive lock of the oldest table.
CREATE OR REPLACE FUNCTION @extschema@._inbox_rotate(ring @extschema@.inbox_claim_ring)
RETURNS @extschema@.inbox_claim_ring
LANGUAGE plpgsql AS $$
DECLARE
    now    timestamptz := clock_timestamp();     -- the gate is closed, so all claims were committed before this
    oldest regclass := '@extschema@.inbox_claim_' || (ring.generation + 1) % 3;
BEGIN
    -- A restore inserts claims without taking the gate. Only with this lock is it certain that no restore has just
    -- filled the table.
    PERFORM @extschema@._inbox_lock_table(oldest);
    IF ring.oldest_sealed_at = '-infinity' AND @extschema@._inbox_count_oldest(ring, 1) > 0 THEN
        ring.oldest_sealed_at := now;     -- restored claims of unknown age: keep them for a whole retention
    ELSIF ring.packed_at IS NOT NULL AND ring.packed_claims = 0 AND @extschema@._inbox_count_oldest(ring, 1) > 0 THEN
        ring.packed_at := NULL;
    ELSIF ring.packed_at IS NOT NULL OR NOT @extschema@._inbox_has_kept_claims(ring.oldest_sealed_at) THEN
        PERFORM @extschema@._inbox_empty_table(oldest);
        ring.generation := ring.generation + 1;
        ring.oldest_sealed_at := ring.sealed_at;
        ring.sealed_at := now;
        ring.packed_to := NULL;
        ring.packed_at := NULL;
        ring.packed_claims := NULL;
    END IF;
    RETURN ring;
END $$;

-- Empties the tables that were chosen before the gate was closed, unless something has changed since. Returns whether
-- it has rotated.
-- Expects the gate to be closed, and locks each table that it empties.
CREATE OR REPLACE FUNCTION @extschema@._inbox_empty_chosen(
    seen @extschema@.inbox_claim_ring, rotates boolean, old_runs @extschema@.inbox_claim_run[]) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    ring @extschema@.inbox_claim_ring := @extschema@._inbox_read_ring();
    run  @extschema@.inbox_claim_run;
BEGIN
    -- Another session may have rotated since, and a second rotation in a row would delete new claims.
    IF ring IS DISTINCT FROM seen THEN
        RETURN false;
    END IF;
    FOREACH run IN ARRAY old_runs LOOP
        DELETE FROM @extschema@.inbox_claim_run r
        WHERE r = run AND (r.state <> 'READY' OR NOT @extschema@._inbox_has_kept_claims(r.claimed_to))
          AND NOT EXISTS (
              SELECT FROM @extschema@.inbox_claim_run m WHERE m.state = 'MERGING' AND r.id = ANY (m.sources));
        IF FOUND THEN
            PERFORM @extschema@._inbox_empty_table(('@extschema@.inbox_packed_' || run.id)::regclass);
            ring.runs := @extschema@._inbox_ready_runs();
        END IF;
    END LOOP;
    IF rotates THEN
        ring := @extschema@._inbox_rotate(ring);
    END IF;
    -- Replace the row of the ring instead of updating it. A transaction with an older snapshot then gets 40001 when it
    -- locks the row FOR KEY SHARE, which it would not after an UPDATE that keeps the key.
    ring.salt := coalesce(ring.salt, gen_random_uuid());
    DELETE FROM @extschema@.inbox_claim_ring r WHERE r.generation <= seen.generation;
    INSERT INTO @extschema@.inbox_claim_ring VALUES (ring.*);
    RETURN ring.generation > seen.generation;
END $$;

-- Rotates the ring and empties the tables of old runs, if it is time. Gives up if another transaction is in the way. If
-- it has closed the gate, has_locked is true, and new claims wait until this transaction ends. gate_failures and
-- gate_holders are the columns of inbox_housekeeping_status. This transaction must not have made a claim: it does not
-- wait for its own lock, and would seal that claim before it is committed.
CREATE OR REPLACE FUNCTION @extschema@._inbox_empty_tables(
    INOUT gate_failures integer, INOUT gate_holders text[], OUT rotated boolean, OUT has_locked boolean)
LANGUAGE plpgsql AS $$
DECLARE
    ring        @extschema@.inbox_claim_ring := @extschema@._inbox_read_ring();
    rotates     boolean := @extschema@._inbox_may_rotate(ring);
    old_runs    @extschema@.inbox_claim_run[] := @extschema@._inbox_old_runs(ring);
    timeout     integer := @extschema@._inbox_gate_timeout(gate_failures);
    adapts      boolean := @extschema@._inbox_gate_adapts();
    old_timeout text;
BEGIN
    rotated := false;
    has_locked := false;
    IF NOT rotates AND cardinality(old_runs) = 0
        OR ring.salt IS NULL AND @extschema@._inbox_ready_runs() IS NOT NULL  -- a new salt would hide the packed claims
        -- A transaction that has outlasted the longest timeout is stuck. Another wait would only stall the others.
        OR adapts AND EXISTS (SELECT FROM @extschema@._inbox_gate_holders() h WHERE h.holder = ANY (gate_holders))
    THEN
        RETURN;
    END IF;
    gate_failures := gate_failures + 1;
    IF adapts AND timeout = @extschema@._inbox_gate_timeout(gate_failures) THEN
        gate_holders := ARRAY(SELECT h.holder FROM @extschema@._inbox_gate_holders() h);
    END IF;

    old_timeout := @extschema@._inbox_set_lock_timeout(timeout::text);
    LOCK TABLE @extschema@.inbox_claim_ring IN EXCLUSIVE MODE;
    rotated := @extschema@._inbox_empty_chosen(ring, rotates, old_runs);
    PERFORM @extschema@._inbox_set_lock_timeout(old_timeout);
    has_locked := true;
    gate_failures := 0;
    gate_holders := NULL;
EXCEPTION     -- this releases the locks at once
    WHEN lock_not_available OR deadlock_detected THEN
        NULL;
    WHEN internal_error THEN
        IF NOT SQLERRM ^@ 'failure on connection' THEN     -- this is how Citus reports a lock timeout on another node
            RAISE;
        END IF;
END $$;

-- Deletes the rows of expired claims from inbox_claim_kept, and the rows of inbox_claim_returned that no run needs any
-- more. Locks the rows that it deletes, and skips the claims that are locked.
CREATE OR REPLACE FUNCTION @extschema@._inbox_remove_kept_claims(batch_size integer) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    ring           @extschema@.inbox_claim_ring := @extschema@._inbox_read_ring();
    claimed_before timestamptz := clock_timestamp() - @extschema@._inbox_ring_retention();
    has_all_runs   boolean := ring.runs IS NOT DISTINCT FROM @extschema@._inbox_ready_runs();  -- false during a restore
    removed        bigint;
BEGIN
    DELETE FROM @extschema@.inbox_claim_returned b
    WHERE has_all_runs
      AND b.generation <= least(ring.generation - 2, (SELECT min(r.generation) FROM @extschema@.inbox_claim_run r));
    DELETE FROM @extschema@.inbox_claim_kept c
    WHERE c.ctid = ANY (ARRAY(
        SELECT k.ctid FROM @extschema@.inbox_claim_kept k WHERE k.claimed_at < claimed_before
        ORDER BY k.claimed_at LIMIT batch_size FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS removed = ROW_COUNT;
    RETURN removed;
END $$;
