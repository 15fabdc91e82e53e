-- Packing: makes and merges runs of packed claims, one small step at a time. Each step is complete when it commits, so it does not
-- matter when one is cancelled. A step waits for nobody: it gives up after rotation_lock_timeout.

-- Whether new claims fill the current table. Then older ones are packed.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_full(ring @extschema@.inbox_claim_ring) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
    current regclass := '@extschema@.inbox_claim_' || ring.generation % 3;
BEGIN
    RETURN pg_relation_size(current) > 0
        AND pg_total_relation_size(current) >= pg_size_bytes(@extschema@._inbox_read_setting('claim_table_size'));
END $$;

-- Writes hashes into pages of a run that do not exist yet, in the order of the pages. Returns their number. A page should have 500 hashes:
-- then it always fits into a block and leaves no room for another one, and the compiled code finds it without the index.
CREATE OR REPLACE FUNCTION @extschema@._inbox_write_pages(run integer, pages bigint, hashes bytea[]) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    written bigint;
BEGIN
    EXECUTE format($query$
        WITH written AS (
            INSERT INTO @extschema@.inbox_packed_%s AS p (page, hashes)
            SELECT @extschema@._inbox_page(u.hash, $1) AS page, string_agg(DISTINCT u.hash, '') FROM unnest($2) AS u (hash) GROUP BY 1
            RETURNING length(p.hashes) / 12 AS hashes)
        SELECT coalesce(sum(w.hashes), 0) FROM written w $query$, run) INTO written USING pages, hashes;
    RETURN written;
END $$;

-- Returns a table for a new run. One must be left for merging.
CREATE OR REPLACE FUNCTION @extschema@._inbox_free_run(to_merge boolean) RETURNS integer
LANGUAGE sql AS $$
    SELECT min(i) FROM generate_series(0, 19) AS i WHERE i NOT IN (SELECT r.id FROM @extschema@.inbox_claim_run r)
    HAVING to_merge OR count(*) > 1 $$;

-- Packs the next claims of the table that is emptied next.
CREATE OR REPLACE FUNCTION @extschema@._inbox_pack_claims(ring @extschema@.inbox_claim_ring, at_most integer) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    run         integer := @extschema@._inbox_free_run(false);
    oldest      text := '@extschema@.inbox_claim_' || (ring.generation + 1) % 3;
    first       text[] := coalesce(ring.packed_to, '{"",""}');
    last        text[];
    claims      text;
    hashes      bytea[];
    pages       bigint;
    packed_from timestamptz;
    packed_to   timestamptz;
BEGIN
    -- If the table was never sealed, its claims come from a dump that is being restored, or it is empty. _inbox_empty_tables() finds out.
    IF run IS NULL OR ring.packed_at IS NOT NULL OR ring.oldest_sealed_at = '-infinity' OR NOT @extschema@._inbox_is_full(ring) OR EXISTS (
        -- A subscriber of an older publication would lose the claims.
        SELECT FROM pg_publication_rel p
        WHERE p.prrelid = '@extschema@.inbox_claim_0'::regclass AND NOT EXISTS (
            SELECT FROM pg_publication_rel o WHERE o.prpubid = p.prpubid AND o.prrelid = '@extschema@.inbox_packed_0'::regclass))
    THEN
        RETURN false;
    END IF;

    EXECUTE format(
        'SELECT ARRAY[c.consumer, c.message_id] FROM %s c WHERE (c.consumer, c.message_id) > ($1, $2)
         ORDER BY c.consumer, c.message_id OFFSET $3 - 1 LIMIT 1', oldest) INTO last USING first[1], first[2], at_most;
    claims := format('FROM %s c WHERE (c.consumer, c.message_id) > (%L, %L)', oldest, first[1], first[2]);
    IF last IS NOT NULL THEN
        claims := claims || format(' AND (c.consumer, c.message_id) <= (%L, %L)', last[1], last[2]);
    END IF;
    -- The lock makes sure that the claim is not being given back.
    EXECUTE format(
        'INSERT INTO @extschema@.inbox_claim_kept (consumer, message_id, claimed_at, attributes, processed_at, attempts)
         SELECT c.consumer, c.message_id, c.claimed_at, c.attributes, c.processed_at, c.attempts
         %s AND num_nonnulls(c.attributes, c.processed_at, c.attempts) > 0 FOR KEY SHARE ON CONFLICT DO NOTHING', claims);
    EXECUTE format('SELECT min(c.claimed_at), max(c.claimed_at), array_agg(@extschema@._inbox_hash($1, c.consumer, c.message_id)) %s', claims)
    INTO packed_from, packed_to, hashes USING ring.salt;
    IF hashes IS NOT NULL THEN
        pages := cardinality(hashes) / 500 + 1;
        INSERT INTO @extschema@.inbox_claim_run (id, state, generation, claimed_from, claimed_to, claims, pages)
        VALUES (run, 'READY', ring.generation - 2, packed_from, packed_to, @extschema@._inbox_write_pages(run, pages, hashes), pages);
    END IF;
    UPDATE @extschema@.inbox_claim_ring r SET
        packed_to = last, packed_at = CASE WHEN last IS NULL THEN clock_timestamp() END
    WHERE r.generation = ring.generation;
    RETURN true;
END $$;

-- Merges runs, some pages at a time. A run is merged with all newer ones when these have as many claims together. So a
-- billion claims are in about ten runs, and each claim is written six times. A run that covers a longer time would keep expired claims.
CREATE OR REPLACE FUNCTION @extschema@._inbox_merge_runs(at_most integer) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    free    integer := @extschema@._inbox_free_run(true);
    quarter interval := @extschema@._inbox_read_setting('claim_retention')::interval / 4;
    merging @extschema@.inbox_claim_run;
    source  @extschema@.inbox_claim_run;
    first   bigint;
    last    bigint;
    part    bytea[];
    hashes  bytea[] := '{}';
    written bigint;
BEGIN
    SELECT r.* INTO merging FROM @extschema@.inbox_claim_run r WHERE r.state = 'MERGING';
    IF NOT FOUND THEN
        WITH newer AS (
            SELECT r.*, row_number() OVER w AS runs, sum(r.claims) OVER w AS total,
                min(r.claimed_from) OVER w AS first, max(r.claimed_to) OVER w AS last, max(r.claimed_to - r.claimed_from) OVER w AS longest
            FROM @extschema@.inbox_claim_run r WHERE r.state = 'READY'
            WINDOW w AS (ORDER BY r.generation DESC, r.claimed_to DESC, r.id))
        INSERT INTO @extschema@.inbox_claim_run AS r (id, state, generation, claimed_from, claimed_to, claims, pages, sources, slices, merged)
        SELECT free, 'MERGING', max(n.generation), min(n.claimed_from), max(n.claimed_to), 0,
            sum(n.claims)::bigint / 500 + 1, array_agg(n.id), sum(n.claims)::bigint / at_most + 1, 0
        FROM newer n
        WHERE n.runs <= (
            SELECT max(o.runs) FROM newer o
            WHERE o.runs >= 3 AND 2 * o.claims <= o.total AND o.last - o.first <= greatest(quarter, o.longest))
        HAVING count(*) > 0 AND free IS NOT NULL
        RETURNING r.* INTO merging;
    END IF;
    IF merging.id IS NULL THEN
        RETURN false;
    END IF;

    first := merging.merged * merging.pages / merging.slices;
    last := (merging.merged + 1) * merging.pages / merging.slices - 1;
    FOR source IN SELECT r.* FROM @extschema@.inbox_claim_run r WHERE r.id = ANY (merging.sources) LOOP
        EXECUTE format($query$
            SELECT array_agg(h.hash)
            FROM @extschema@.inbox_packed_%s p
            CROSS JOIN LATERAL (SELECT substring(p.hashes FROM i FOR 12) AS hash FROM generate_series(1, length(p.hashes), 12) AS i) AS h
            WHERE p.page BETWEEN $1 * $4 / $3 AND ($2 + 1) * $4 / $3 AND @extschema@._inbox_page(h.hash, $3) BETWEEN $1 AND $2
              AND NOT EXISTS (SELECT FROM @extschema@.inbox_claim_returned b WHERE b.hash = h.hash AND b.generation > $5)
            $query$, source.id) INTO part USING first, last, merging.pages, source.pages, source.generation;
        hashes := hashes || part;
    END LOOP;

    written := @extschema@._inbox_write_pages(merging.id, merging.pages, hashes);
    UPDATE @extschema@.inbox_claim_run r SET claims = r.claims + written, merged = r.merged + 1 WHERE r.id = merging.id;
    IF merging.merged + 1 = merging.slices THEN
        UPDATE @extschema@.inbox_claim_run r SET
            state = CASE r.id WHEN merging.id THEN 'READY' ELSE 'REPLACED' END, changed_at = clock_timestamp()
        WHERE r.id = merging.id OR r.id = ANY (merging.sources);
    END IF;
    RETURN true;
END $$;

-- Does one step. Returns false if there is nothing to do, or if another transaction is in the way.
CREATE OR REPLACE FUNCTION @extschema@._inbox_pack(at_most integer) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    ring        @extschema@.inbox_claim_ring := @extschema@._inbox_read_ring();
    old_timeout text;
    has_worked  boolean := false;
BEGIN
    IF NOT @extschema@._inbox_is_full(ring) AND NOT EXISTS (SELECT FROM @extschema@.inbox_claim_run) THEN
        RETURN false;
    END IF;
    old_timeout := @extschema@._inbox_set_lock_timeout(@extschema@._inbox_read_setting('rotation_lock_timeout'));
    -- Keeps rotations away, and a second step at the same time.
    SELECT r.* INTO ring FROM @extschema@.inbox_claim_ring r WHERE r.generation = ring.generation FOR NO KEY UPDATE;
    IF FOUND THEN
        BEGIN
            has_worked := @extschema@._inbox_pack_claims(ring, at_most);
        EXCEPTION
            WHEN lock_not_available THEN     -- somebody is changing an old claim, so the ring cannot rotate anyway
                has_worked := false;
        END;
        has_worked := has_worked OR @extschema@._inbox_merge_runs(at_most);
        -- Do not wait until the old tables are emptied: a dump can miss their rows, but have the list from before.
        UPDATE @extschema@.inbox_claim_ring r SET runs = @extschema@._inbox_ready_runs()
        WHERE r.generation = ring.generation AND r.runs IS DISTINCT FROM @extschema@._inbox_ready_runs();
    END IF;
    PERFORM @extschema@._inbox_set_lock_timeout(old_timeout);
    RETURN has_worked;
EXCEPTION
    WHEN lock_not_available THEN
        RETURN false;
END $$;
