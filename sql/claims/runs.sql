-- Allocates, writes and verifies the tables of runs. A run is a sorted set of packed claims in one of the tables
-- inbox_packed_0 to inbox_packed_19, and each of its rows is a page of hashes (see packed.sql).
-- Access: operator.

-- Returns the value that inbox_claim_ring.runs should have: the id, generation and number of pages of each READY run.
-- Access: any.
CREATE OR REPLACE FUNCTION @extschema@._inbox_ready_runs() RETURNS bigint[]
LANGUAGE plpgsql STABLE SET search_path FROM CURRENT AS $$
BEGIN
    RETURN (
        SELECT array_agg(n.number ORDER BY r.id, n.place)
        FROM @extschema@.inbox_claim_run r
        CROSS JOIN unnest(ARRAY[r.id, r.generation, r.pages]) WITH ORDINALITY AS n (number, place)
        WHERE r.state = 'READY');
END $$;

-- Returns the tables that no run uses.
CREATE OR REPLACE FUNCTION @extschema@._inbox_free_runs() RETURNS integer[]
LANGUAGE sql AS $$
    SELECT ARRAY(SELECT i FROM generate_series(0, 19) AS i
        WHERE i NOT IN (SELECT r.id FROM @extschema@.inbox_claim_run r) ORDER BY i) $$;

-- Locks a table exclusively, or raises 55P03. It must not queue for the lock: new claims may be waiting for our lock on
-- inbox_claim_ring, and a parallel pg_dump fails if another session waits for an exclusive lock on a table that it is
-- dumping. But a transaction releases its locks one by one, so a consumer that has just released inbox_claim_ring may
-- still hold this table. This therefore keeps trying for 20 ms.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_table(claims regclass) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    FOR retries IN REVERSE 10 .. 0 LOOP
        BEGIN
            EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE NOWAIT', claims);
            RETURN;
        EXCEPTION
            WHEN lock_not_available THEN
                IF retries = 0 THEN
                    RAISE;
                END IF;
                PERFORM pg_sleep(0.002);
        END;
    END LOOP;
END $$;

-- Takes the exclusive lock of the table, or raises 55P03.
CREATE OR REPLACE FUNCTION @extschema@._inbox_empty_table(claims regclass) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM @extschema@._inbox_lock_table(claims);
    EXECUTE format('TRUNCATE %s', claims);
END $$;

-- Returns the id of an empty table for a new run. A free table can still have pages, from a cancelled step or from the
-- restore of a run that is gone, and is then emptied. Expects the row of inbox_claim_ring to be locked, and locks the
-- table if it must empty it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_allocate_run() RETURNS integer
LANGUAGE plpgsql AS $$
DECLARE
    run   integer := (@extschema@._inbox_free_runs())[1];
    pages regclass := '@extschema@.inbox_packed_' || run;
BEGIN
    IF pg_relation_size(pages) > 0 THEN
        PERFORM @extschema@._inbox_empty_table(pages);
    END IF;
    RETURN run;
END $$;

-- How many hashes a page has on average. Three TOAST chunks hold 499 hashes, and a fourth chunk would take a quarter of
-- a block, however short it is. With an average of 470, only one page in ten needs the fourth.
CREATE OR REPLACE FUNCTION @extschema@._inbox_page_size() RETURNS integer
LANGUAGE sql IMMUTABLE RETURN 470;

-- Returns the value for inbox_claim_run.names. Each lookup reads that list, so above 200 names it is NULL, which means
-- that the run may have any name.
CREATE OR REPLACE FUNCTION @extschema@._inbox_run_names(names text[]) RETURNS text[]
LANGUAGE sql IMMUTABLE RETURN CASE WHEN cardinality(names) <= 200 THEN names END;

-- Writes hashes into pages of a run that do not exist yet, in the order of the pages. Returns their number.
-- The fingerprints are padded with zeros to 968 bytes, so that each block has exactly seven rows, and the compiled code
-- finds a page without the index.
-- Expects the row lock of the ring, which _inbox_pack() takes.
CREATE OR REPLACE FUNCTION @extschema@._inbox_write_pages(run integer, pages bigint, hashes bytea[]) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    written bigint;
BEGIN
    EXECUTE format($query$
        WITH written AS (
            INSERT INTO @extschema@.inbox_packed_%s AS p (page, hashes, fingerprints)
            SELECT @extschema@._inbox_page(u.hash, $1) AS page, string_agg(DISTINCT u.hash, '' ORDER BY u.hash),
                string_agg(@extschema@._inbox_fingerprint(u.hash), '')
                    || decode(repeat('00', 968 - 2 * count(*)::integer), 'hex')
            FROM unnest($2) AS u (hash) GROUP BY 1 ORDER BY 1
            RETURNING length(p.hashes) / 12 AS hashes)
        SELECT coalesce(sum(w.hashes), 0) FROM written w $query$, run) INTO written USING pages, hashes;
    RETURN written;
END $$;

-- Whether all claims that were made until this time have expired.
-- Access: any.
CREATE OR REPLACE FUNCTION @extschema@._inbox_has_expired(claimed_to timestamptz) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN claimed_to <= clock_timestamp() - @extschema@._inbox_ring_retention();
END $$;

-- Whether the table of a run has fewer claims than were written to it, because a dump is being restored, or was
-- incomplete. Always false for an expired run: nobody needs its claims, and a dump may lack them.
-- Access: any.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lacks_claims(run @extschema@.inbox_claim_run) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
    stored bigint;
BEGIN
    EXECUTE format('SELECT coalesce(sum(length(p.hashes)) / 12, 0) FROM @extschema@.inbox_packed_%s p', run.id)
        INTO stored;
    RETURN stored < run.claims AND NOT @extschema@._inbox_has_expired(run.claimed_to);
END $$;

-- The opposite of _inbox_lacks_claims(), for a step of housekeeping, which must not read gigabytes. A run of over 2,000
-- pages counts as intact if the pages from `first` to `last` exist. By default, that is only the last page written,
-- which a restore loads last.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_intact(
    run @extschema@.inbox_claim_run, first bigint DEFAULT NULL, last bigint DEFAULT NULL)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    has_pages boolean := false;
BEGIN
    IF run.pages > 2000 THEN
        last := least(last, coalesce(run.merged * run.pages / run.slices, run.pages) - 1);
        EXECUTE format(
            'SELECT count(*) = $2 - $1 + 1 FROM @extschema@.inbox_packed_%s p WHERE p.page BETWEEN $1 AND $2', run.id)
        INTO has_pages USING coalesce(first, last), last;
    END IF;
    RETURN has_pages OR NOT @extschema@._inbox_lacks_claims(run);
END $$;
