-- Detects a claim table whose unique key was dropped. Every duplicate would then be claimed again, because ON CONFLICT
-- DO NOTHING finds no conflict. Naming the key in ON CONFLICT would also detect that, but such an insert can raise
-- 23505 during REINDEX CONCURRENTLY.

-- Returns true, or raises 55000 if a claim table has lost the unique key of its first two columns.
--
-- Call it with a constant, inside the INSERT into that table. It is declared IMMUTABLE so that Postgres evaluates it
-- while it plans the statement. That costs a claim nothing, and happens again after each change of the table's indexes.
CREATE OR REPLACE FUNCTION @extschema@._inbox_has_unique_key(claims regclass) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF EXISTS (
        SELECT FROM pg_index i
        WHERE i.indrelid = claims AND i.indisunique AND i.indisvalid AND i.indpred IS NULL
          AND i.indnkeyatts = 2 AND ARRAY[i.indkey[0], i.indkey[1]] @> '{1,2}')
    THEN
        RETURN true;
    END IF;
    RAISE object_not_in_prerequisite_state USING
        MESSAGE = format('claim table %s has no unique key', claims),
        DETAIL = 'The inbox cannot detect duplicates without it.',
        HINT = 'Add the primary key again.';
END $$;
