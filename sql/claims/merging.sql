-- Merges runs of packed claims, some pages at a time. A run is a sorted set of hashes in one table (see packed.sql).
-- Each new claim must read one page of each run, so there should be few runs.
-- Access: operator.

-- Returns the ids of runs of neighbouring age that should be merged, or NULL. The runs in `damaged` are left out.
--
-- Three or more runs are merged if none has more claims than the others together. A billion claims are then in about
-- ten runs, and each claim is written six times. A run only expires with its newest claim, so the merged run should
-- cover at most a quarter of a retention, or the claims of one table of the ring. If packing has run out of tables for
-- new runs, any two neighbours are merged.
CREATE OR REPLACE FUNCTION @extschema@._inbox_merge_candidates(damaged integer[]) RETURNS integer[]
LANGUAGE plpgsql AS $$
DECLARE
    quarter   interval := @extschema@._inbox_ring_retention() / 4;
    is_urgent boolean := (SELECT count(*) >= 19 FROM @extschema@.inbox_claim_run r WHERE r.state = 'READY');
BEGIN
    RETURN (
        WITH ready AS (
            SELECT r.*, row_number() OVER (ORDER BY r.generation, r.claims DESC, r.id) AS place
            FROM @extschema@.inbox_claim_run r WHERE r.state = 'READY' AND r.id <> ALL (damaged)),
        neighbours AS (
            SELECT array_agg(r.id) AS ids, sum(r.claims) AS claims,
                count(*) >= 3 AND 2 * max(r.claims) <= sum(r.claims) AS is_balanced,
                min(r.generation) = max(r.generation) OR max(r.claimed_to) - min(r.claimed_from) <= quarter AS is_short
            FROM ready a JOIN ready z ON z.place > a.place JOIN ready r ON r.place BETWEEN a.place AND z.place
            GROUP BY a.place, z.place)
        SELECT n.ids FROM neighbours n
        WHERE n.is_short AND n.is_balanced OR is_urgent
        ORDER BY n.is_short DESC, CASE
            WHEN n.is_short AND n.is_balanced THEN cardinality(n.ids) END DESC NULLS LAST, n.claims
        LIMIT 1);
END $$;

-- Returns the claim names of these runs together, or NULL if one of them may have any name.
CREATE OR REPLACE FUNCTION @extschema@._inbox_merge_names(runs integer[]) RETURNS text[]
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF EXISTS (SELECT FROM @extschema@.inbox_claim_run r WHERE r.id = ANY (runs) AND r.names IS NULL) THEN
        RETURN NULL;
    END IF;
    RETURN @extschema@._inbox_run_names(ARRAY(
        SELECT DISTINCT unnest(r.names) FROM @extschema@.inbox_claim_run r WHERE r.id = ANY (runs) ORDER BY 1));
END $$;

-- Creates the run that a merge will fill. Returns NULL if there is nothing to merge.
-- Expects the row lock of the ring, which _inbox_pack() takes.
CREATE OR REPLACE FUNCTION @extschema@._inbox_merge_begin() RETURNS @extschema@.inbox_claim_run
LANGUAGE plpgsql AS $$
DECLARE
    chosen  integer[] := @extschema@._inbox_merge_candidates('{}');
    merging @extschema@.inbox_claim_run;
BEGIN
    -- Checking the runs for missing claims is slow, so only do it once there is something to merge.
    IF chosen IS NOT NULL THEN
        chosen := @extschema@._inbox_merge_candidates(ARRAY(
            SELECT r.id FROM @extschema@.inbox_claim_run r
            WHERE r.state = 'READY' AND NOT @extschema@._inbox_is_intact(r)));
    END IF;
    IF chosen IS NOT NULL AND @extschema@._inbox_free_runs() <> '{}' THEN
        INSERT INTO @extschema@.inbox_claim_run
            AS r (id, state, generation, claimed_from, claimed_to, claims, pages, sources, slices, merged, names)
        SELECT @extschema@._inbox_allocate_run(), 'MERGING', max(s.generation), min(s.claimed_from), max(s.claimed_to),
            0, sum(s.claims)::bigint / @extschema@._inbox_page_size() + 1, chosen, 1, 0,
            @extschema@._inbox_merge_names(chosen)
        FROM @extschema@.inbox_claim_run s WHERE s.id = ANY (chosen)
        RETURNING r.* INTO merging;
    END IF;
    RETURN merging;
END $$;

-- Returns the hashes that belong into some pages of the new run, or NULL if a source lacks claims.
CREATE OR REPLACE FUNCTION @extschema@._inbox_merge_input(
    merging @extschema@.inbox_claim_run, first bigint, last bigint)
RETURNS bytea[]
LANGUAGE plpgsql AS $$
DECLARE
    source       @extschema@.inbox_claim_run;
    source_first bigint;
    source_last  bigint;
    part         bytea[];
    hashes       bytea[] := '{}';
BEGIN
    FOR source IN SELECT r.* FROM @extschema@.inbox_claim_run r WHERE r.id = ANY (merging.sources) LOOP
        source_first := first * source.pages / merging.pages;
        source_last := (last + 1) * source.pages / merging.pages;
        IF NOT @extschema@._inbox_is_intact(source, source_first, source_last) THEN
            RETURN NULL;
        END IF;
        -- The concatenation reads a page from TOAST once. Otherwise, substring() would go there for each hash.
        EXECUTE format($query$
            SELECT array_agg(h.hash)
            FROM (SELECT o.hashes || '' AS hashes FROM @extschema@.inbox_packed_%s o WHERE o.page BETWEEN $1 AND $2
                OFFSET 0) AS p
            CROSS JOIN LATERAL (SELECT substring(p.hashes FROM i FOR 12) AS hash
                FROM generate_series(1, length(p.hashes), 12) AS i) AS h
            WHERE @extschema@._inbox_page(h.hash, $3) BETWEEN $4 AND $5
              AND NOT EXISTS (
                  SELECT FROM @extschema@.inbox_claim_returned b WHERE b.hash = h.hash AND b.generation > $6)
            $query$, source.id)
                INTO part USING source_first, source_last, merging.pages, first, last, source.generation;
        hashes := hashes || part;
    END LOOP;
    RETURN hashes;
END $$;

-- Merges about at_most claims. Returns false if there is nothing that it can do.
-- Expects the row lock of the ring, which _inbox_pack() takes.
CREATE OR REPLACE FUNCTION @extschema@._inbox_merge_runs(at_most integer) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    merging @extschema@.inbox_claim_run;
    first   bigint;
    last    bigint;
    hashes  bytea[];
    written bigint;
BEGIN
    SELECT r.* INTO merging FROM @extschema@.inbox_claim_run r WHERE r.state = 'MERGING';
    IF NOT FOUND THEN
        merging := @extschema@._inbox_merge_begin();
    END IF;
    IF merging.id IS NULL OR NOT @extschema@._inbox_is_intact(merging) THEN
        RETURN false;
    END IF;

    first := merging.merged * merging.pages / merging.slices;
    last := least(first + at_most / @extschema@._inbox_page_size(), merging.pages) - 1;
    hashes := @extschema@._inbox_merge_input(merging, first, last);
    IF hashes IS NULL THEN
        RETURN false;
    END IF;
    written := @extschema@._inbox_write_pages(merging.id, merging.pages, hashes);
    -- merged / slices is the share of the run that is written. With slices equal to pages, merged counts pages, so each
    -- step can write a different number of them.
    UPDATE @extschema@.inbox_claim_run r SET claims = r.claims + written, slices = r.pages, merged = last + 1
    WHERE r.id = merging.id;
    IF last + 1 = merging.pages THEN
        UPDATE @extschema@.inbox_claim_run r SET
            state = CASE r.id WHEN merging.id THEN 'READY' ELSE 'REPLACED' END, changed_at = clock_timestamp()
        WHERE r.id = merging.id OR r.id = ANY (merging.sources);
    END IF;
    RETURN true;
END $$;
