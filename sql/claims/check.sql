-- Finds damage in the ring of claim tables (ring.sql) and in the runs of packed claims (packed.sql).

-- Returns the tables of the ring and its runs.
CREATE OR REPLACE FUNCTION @extschema@._inbox_ring_tables() RETURNS SETOF regclass
LANGUAGE sql STABLE AS $$
    SELECT ('@extschema@.inbox_claim_' || name)::regclass
    FROM unnest('{0, 1, 2, kept, returned, ring, run}'::text[]) AS name
    UNION ALL SELECT ('@extschema@.inbox_packed_' || i)::regclass FROM generate_series(0, 19) AS i $$;

-- Raises an error if row-level security can hide claims from this role. Housekeeping would pack only the claims that it
-- sees, but TRUNCATE ignores row-level security, so the others would be lost.
CREATE OR REPLACE FUNCTION @extschema@._inbox_check_row_security() RETURNS void
LANGUAGE plpgsql STABLE AS $$
DECLARE
    hidden regclass := (SELECT t FROM @extschema@._inbox_ring_tables() AS t WHERE row_security_active(t::oid) LIMIT 1);
BEGIN
    IF hidden IS NOT NULL THEN
        RAISE insufficient_privilege USING
            MESSAGE = format('row-level security can hide claims in %s from this role', hidden),
            HINT = 'Disable it for the tables of the inbox, or use a role with BYPASSRLS.';
    END IF;
END $$;

-- Returns the hashes of all pages of a run. Appending the empty string reads each page from TOAST once. Otherwise, the
-- caller would read it again for each hash.
CREATE OR REPLACE FUNCTION @extschema@._inbox_read_run(run integer) RETURNS SETOF bytea
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY EXECUTE format('SELECT p.hashes || '''' FROM @extschema@.inbox_packed_%s p', run);
    IF NOT FOUND THEN
        PERFORM @extschema@._inbox_check_snapshot(('@extschema@.inbox_packed_' || run)::regclass);
    END IF;
END $$;

-- Returns the claims in the ring's two newer tables that are also packed in a run, which should never happen. Each
-- claim is hashed once. A small run is read completely and joined. In a large run, each claim looks only at the page
-- that would have its hash.
CREATE OR REPLACE FUNCTION @extschema@._inbox_rows_in_runs(ring @extschema@.inbox_claim_ring)
RETURNS TABLE (consumer text, message_id text)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    row_count bigint := (SELECT count(*) FROM @extschema@._inbox_plain_claim c WHERE c.place < 3);
BEGIN
    RETURN QUERY
        WITH hashed AS MATERIALIZED (
            SELECT c.consumer, c.message_id, @extschema@._inbox_hash(ring.salt, c.consumer, c.message_id) AS hash
            FROM @extschema@._inbox_plain_claim c WHERE c.place NOT IN ((ring.generation + 1) % 3, 3)),
        run AS MATERIALIZED (     -- Expired runs are left out, because housekeeping may empty their tables meanwhile.
            SELECT r.*, r.claims < 20 * row_count AS is_small FROM @extschema@.inbox_claim_run r
            WHERE r.state = 'READY' AND NOT @extschema@._inbox_has_expired(r.claimed_to)),
        packed AS (
            SELECT p.generation, substring(p.hashes FROM generate_series(1, length(p.hashes), 12) FOR 12) AS hash
            FROM (SELECT r.generation, @extschema@._inbox_read_run(r.id) AS hashes FROM run r WHERE r.is_small) AS p)
        SELECT DISTINCT f.consumer, f.message_id
        FROM (
            SELECT h.*, p.generation FROM hashed h JOIN packed p ON p.hash = h.hash
            UNION ALL
            SELECT h.*, r.generation FROM hashed h CROSS JOIN run r
            WHERE NOT r.is_small AND @extschema@._inbox_search_run(r.id, r.pages, ARRAY[h.hash]) <> '{}') AS f
        WHERE NOT EXISTS (
            SELECT FROM @extschema@.inbox_claim_returned b WHERE b.hash = f.hash AND b.generation > f.generation);
END $$;

-- The ring's part of inbox_check(). If a problem concerns a whole table, the column "consumer" has the table's name.
-- This reads everything with one snapshot, for which housekeeping waits before it empties a table with unexpired
-- claims. It blocks no claim.
CREATE OR REPLACE FUNCTION @extschema@._inbox_ring_problems()
RETURNS TABLE (problem text, consumer text, message_id text)
LANGUAGE plpgsql STABLE SET enable_seqscan TO on SET enable_nestloop TO off SET jit TO off AS $$
DECLARE
    ring @extschema@.inbox_claim_ring;
    runs bigint[] := @extschema@._inbox_ready_runs();
BEGIN
    PERFORM @extschema@._inbox_check_row_security();
    RETURN QUERY
        SELECT 'claimed twice', c.consumer, c.message_id FROM @extschema@._inbox_plain_claim c
        WHERE c.place < 3 GROUP BY c.consumer, c.message_id HAVING count(*) > 1;
    SELECT r.* INTO ring FROM @extschema@.inbox_claim_ring r ORDER BY r.generation DESC LIMIT 1;
    IF ring.runs IS DISTINCT FROM runs THEN
        RETURN QUERY VALUES ('the ring does not list the runs that exist', 'inbox_claim_ring', NULL);
    ELSIF runs IS NOT NULL THEN     -- Citus cannot run the next queries, but it never packs claims, so it has no runs.
        RETURN QUERY
            SELECT 'packed claims are missing', 'inbox_packed_' || r.id, NULL FROM @extschema@.inbox_claim_run r
            WHERE r.state <> 'REPLACED' AND @extschema@._inbox_lacks_claims(r);
        RETURN QUERY SELECT 'claimed again after it was packed', p.consumer, p.message_id
            FROM @extschema@._inbox_rows_in_runs(ring) AS p;
    END IF;
END $$;
