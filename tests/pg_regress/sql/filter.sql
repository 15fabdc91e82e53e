-- The filter of sealed claims (G1). sql/ring.md explains it. Only the extension has one, in _inbox_filter.
\a \t
CREATE FUNCTION scans_of_sealed_claims() RETURNS bigint LANGUAGE sql RETURN (
    SELECT sum(pg_stat_get_xact_numscans(format('inbox_claim_%s_pkey', (generation + age) % 3)::regclass))
    FROM inbox_claim_ring, generate_series(1, 2) AS age);
-- How many of 6000 messages can be claimed, one by one and in a batch.
CREATE FUNCTION claim_all() RETURNS integer[] LANGUAGE sql VOLATILE AS $$
    SELECT ARRAY[
        (SELECT count(*) FROM generate_series(1, 6000) AS n WHERE inbox_claim('filter', n::text)),
        cardinality(array_positions(inbox_claim_batch('filter', ARRAY(SELECT n::text FROM generate_series(1, 6000) AS n)), true))] $$;

-- A table that was never emptied has no filter: a dump may be filling it.
SELECT claim_all();
CALL rotate();
SELECT _inbox_write_filter(), claim_all();
CALL rotate();
CALL rotate();

SELECT claim_all();
CALL rotate();
SELECT claim_all();
SELECT more FROM inbox_housekeeping();
SELECT more FROM inbox_housekeeping();
-- Each page is in the block of the same number.
SELECT f.ctid, substring(page FOR 8) = timestamptz_send(sealed_at) AS is_current, substring(page FROM 9 FOR 8), length(page) BETWEEN 5000 AND 8000 AS is_full
FROM _inbox_filter f, inbox_claim_ring;
SELECT claim_all();
-- Between transactions, the session may report its counters and reset them.
BEGIN;
SELECT scans_of_sealed_claims() AS scans \gset
SELECT inbox_claim('filter', 'new'), inbox_claim_batch('filter', '{new, newer}'), scans_of_sealed_claims() - :scans AS scans;
SELECT inbox_claim('filter', '1'), scans_of_sealed_claims() > :scans AS is_scanned;
COMMIT;

-- After the next rotation, this filter does not count any more. The next one has the claims of both sealed tables.
CALL rotate();
SELECT inbox_claim('filter', 'new'), claim_all();
SELECT _inbox_write_filter(), _inbox_write_filter();
SELECT inbox_claim('filter', 'new'), claim_all();
