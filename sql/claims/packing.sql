-- Packing turns the rows of the ring's oldest table into runs of hashes (see packed.sql), and merges runs. It works in
-- small steps. Each step is complete when it commits, so any step can be cancelled without harm. If a step has to wait
-- for a lock, it gives up after rotation_lock_timeout.
-- Access: operator.

-- Whether the current table of the ring has reached claim_table_size. Only then are older claims packed.
-- Access: any.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_full(ring @extschema@.inbox_claim_ring) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
    current regclass := '@extschema@.inbox_claim_' || ring.generation % 3;
BEGIN
    IF ring.generation = 1 THEN
        -- If the table has a claim from before the first rotation, a dump is being restored into it. Its size then does
        -- not count.
        IF (SELECT c.claimed_at FROM @extschema@.inbox_claim_1 c ORDER BY c.consumer, c.message_id
            LIMIT 1) < ring.sealed_at
        THEN
            RETURN false;
        END IF;
    END IF;
    RETURN pg_relation_size(current) > 0
        AND pg_total_relation_size(current) >= pg_size_bytes(@extschema@._inbox_read_setting('claim_table_size'));
END $$;

-- Whether the claims of the oldest table are to be packed now.
CREATE OR REPLACE FUNCTION @extschema@._inbox_packing_is_due(ring @extschema@.inbox_claim_ring) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN ring.packed_at IS NULL AND @extschema@._inbox_is_full(ring)
        -- Only pack a table that this ring has sealed. Other claims are of unknown age, and probably come from a dump
        -- that is being restored. That dump's row of inbox_claim_ring will bring another salt, with which our hashes
        -- could not be found.
        AND ring.generation >= 2 AND ring.oldest_sealed_at > '-infinity'
        AND cardinality(@extschema@._inbox_free_runs()) > 1     -- one table must stay free for merging
        -- If a publication has the claim tables but not the packed ones, its subscriber would lose the claims.
        AND NOT EXISTS (
            SELECT FROM pg_publication_rel p
            WHERE p.prrelid = '@extschema@.inbox_claim_0'::regclass AND NOT EXISTS (
                SELECT FROM pg_publication_rel o
                WHERE o.prpubid = p.prpubid AND o.prrelid = '@extschema@.inbox_packed_0'::regclass));
END $$;

-- Counts the rows of the oldest table, up to a limit.
CREATE OR REPLACE FUNCTION @extschema@._inbox_count_oldest(ring @extschema@.inbox_claim_ring, at_most bigint)
RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    claims bigint;
BEGIN
    EXECUTE format('SELECT count(*) FROM (SELECT FROM @extschema@.inbox_claim_%s LIMIT %L) AS c',
        (ring.generation + 1) % 3, at_most)
    INTO claims;
    RETURN claims;
END $$;

-- Packs the next at_most claims of the ring's oldest table into a new run. Returns false if another transaction is in
-- the way. Expects the row of inbox_claim_ring to be locked, and locks the claims that it copies to inbox_claim_kept.
CREATE OR REPLACE FUNCTION @extschema@._inbox_pack_claims(ring @extschema@.inbox_claim_ring, at_most integer)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    run         integer;
    oldest      text := '@extschema@.inbox_claim_' || (ring.generation + 1) % 3;
    first       text[] := coalesce(ring.packed_to, '{"",""}');
    last        text[];
    claims      text;
    hashes      bytea[];
    names       text[];
    pages       bigint;
    packed_from timestamptz;
    packed_to   timestamptz;
BEGIN
    EXECUTE format(
        'SELECT ARRAY[c.consumer, c.message_id] FROM %s c WHERE (c.consumer, c.message_id) > ($1, $2)
         ORDER BY c.consumer, c.message_id OFFSET $3 - 1 LIMIT 1', oldest) INTO last USING first[1], first[2], at_most;
    claims := format('FROM %s c WHERE (c.consumer, c.message_id) > (%L, %L)', oldest, first[1], first[2]);
    IF last IS NOT NULL THEN
        claims := claims || format(' AND (c.consumer, c.message_id) <= (%L, %L)', last[1], last[2]);
    END IF;
    -- Claims with more than their key keep a row. FOR KEY SHARE makes sure that no transaction is deleting the claim
    -- that is copied.
    EXECUTE format(
        'INSERT INTO @extschema@.inbox_claim_kept (consumer, message_id, claimed_at, attributes, processed_at, attempts)
         SELECT c.consumer, c.message_id, c.claimed_at, c.attributes, c.processed_at, c.attempts
         %s AND num_nonnulls(c.attributes, c.processed_at, nullif(c.attempts, 0)) > 0 FOR KEY SHARE
             ON CONFLICT DO NOTHING', claims);
    EXECUTE format(
        'SELECT min(c.claimed_at), max(c.claimed_at), array_agg(DISTINCT c.consumer), '
        'array_agg(@extschema@._inbox_hash($1, c.consumer, c.message_id)) %s', claims)
    INTO packed_from, packed_to, names, hashes USING ring.salt;
    IF hashes IS NOT NULL THEN
        run := @extschema@._inbox_allocate_run();
        pages := cardinality(hashes) / @extschema@._inbox_page_size() + 1;
        INSERT INTO @extschema@.inbox_claim_run (id, state, generation, claimed_from, claimed_to, claims, pages, names)
        VALUES (run, 'READY', ring.generation - 2, packed_from, packed_to,
            @extschema@._inbox_write_pages(run, pages, hashes), pages, @extschema@._inbox_run_names(names));
    END IF;
    -- Count from zero if this is the first step, or if the table is empty because its restore is still to come.
    IF ring.packed_to IS NULL OR @extschema@._inbox_count_oldest(ring, 1) = 0 THEN
        ring.packed_claims := 0;
    END IF;
    UPDATE @extschema@.inbox_claim_ring r SET
        packed_claims = ring.packed_claims + coalesce(cardinality(hashes), 0),
        packed_to = last, packed_at = CASE WHEN last IS NULL THEN clock_timestamp() END
    WHERE r.generation = ring.generation;
    RETURN true;
EXCEPTION
    WHEN lock_not_available THEN
        RETURN false;
END $$;

-- Whether the runs have all claims of the oldest table, after packing has reached its end. A sealed table can only lose
-- rows. If it has more than were packed, a dump was restored into it. In that case, and only then, this locks and
-- changes the row of inbox_claim_ring, so that packing starts again.
CREATE OR REPLACE FUNCTION @extschema@._inbox_packing_is_complete(ring @extschema@.inbox_claim_ring) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF @extschema@._inbox_count_oldest(ring, @extschema@._inbox_statement_timeout() * 500) > ring.packed_claims THEN
        UPDATE @extschema@.inbox_claim_ring r SET packed_at = NULL WHERE r.generation = ring.generation;
        RETURN false;
    END IF;
    RETURN ring.runs IS NOT DISTINCT FROM @extschema@._inbox_ready_runs() AND NOT EXISTS (
        SELECT FROM @extschema@.inbox_claim_run r
        WHERE r.state = 'READY' AND r.generation >= ring.generation - 2 AND NOT @extschema@._inbox_is_intact(r));
END $$;

-- Does one step of packing or merging. Returns false if there is nothing to do, or if another transaction is in the
-- way. Locks the row of inbox_claim_ring.
CREATE OR REPLACE FUNCTION @extschema@._inbox_pack(at_most integer) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    ring        @extschema@.inbox_claim_ring := @extschema@._inbox_read_ring();
    old_timeout text;
    has_worked  boolean := false;
BEGIN
    IF NOT @extschema@._inbox_is_full(ring) AND ring.runs IS NULL THEN
        RETURN false;
    END IF;
    -- The step must fit into statement_timeout, or it would be cancelled and repeated for ever. Ten claims take about a
    -- tenth of a millisecond, so this uses about a tenth of the timeout.
    at_most := greatest(500, least(at_most, @extschema@._inbox_statement_timeout() * 10));
    old_timeout := @extschema@._inbox_set_lock_timeout(@extschema@._inbox_read_setting('rotation_lock_timeout'));
    -- This row lock keeps rotations and other packing steps away.
    SELECT r.* INTO ring FROM @extschema@.inbox_claim_ring r WHERE r.generation = ring.generation FOR NO KEY UPDATE;
    -- inbox_claim_ring.runs and inbox_claim_run both list the runs. If they differ, a restore has loaded only one of
    -- the two tables so far, and nothing may be changed.
    IF FOUND AND ring.runs IS NOT DISTINCT FROM @extschema@._inbox_ready_runs() THEN
        has_worked := @extschema@._inbox_packing_is_due(ring) AND @extschema@._inbox_pack_claims(ring, at_most)
            OR @extschema@._inbox_merge_runs(at_most);
        -- Update the list of runs now, and not only when the replaced runs are emptied. Otherwise, a dump could have
        -- the old list, but miss the rows of the runs in it.
        UPDATE @extschema@.inbox_claim_ring r SET runs = @extschema@._inbox_ready_runs()
        WHERE r.generation = ring.generation AND r.runs IS DISTINCT FROM @extschema@._inbox_ready_runs();
    END IF;
    PERFORM @extschema@._inbox_set_lock_timeout(old_timeout);
    RETURN has_worked;
EXCEPTION
    WHEN lock_not_available THEN
        RETURN false;
END $$;
