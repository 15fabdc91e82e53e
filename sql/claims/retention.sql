-- How long the ring keeps claims. Plain consumers and streams share its tables, so the longest retention counts.

CREATE OR REPLACE FUNCTION @extschema@._inbox_is_stream(ordering text, required_types text[]) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN ordering <> 'conditions' AND required_types = '{}';

-- What a sequence asks of the ring, or NULL. An arrival stream with the default retention follows claim_retention.
CREATE OR REPLACE FUNCTION @extschema@._inbox_stream_retention(ordering text, required_types text[], retention interval)
RETURNS interval
LANGUAGE sql IMMUTABLE RETURN CASE
    WHEN @extschema@._inbox_is_stream(ordering, required_types) AND (ordering <> 'arrival' OR retention <> '14 days')
    THEN retention
END;

-- Returns the retention of the ring, and the stream that asks for it, or NULL if claim_retention does. The indexes can
-- answer ">= ''". Otherwise, Postgres would expect to read whole tables, and compile the statement.
CREATE OR REPLACE FUNCTION @extschema@._inbox_longest_retention(OUT retention interval, OUT stream text)
LANGUAGE plpgsql STABLE SET search_path FROM CURRENT AS $$
DECLARE
    minimum interval := @extschema@._inbox_read_setting('claim_retention');
BEGIN
    SELECT a.retention, a.name INTO retention, stream
    FROM (
        SELECT s.name, @extschema@._inbox_stream_retention(s.ordering, s.required_types, s.retention)
        FROM @extschema@.sequence_type s WHERE s.name >= ''
        UNION ALL
        SELECT f.sequence_name, f.retention FROM @extschema@.sequence_former_type f WHERE f.sequence_name >= ''
    ) AS a (name, retention)
    WHERE a.retention > minimum
    ORDER BY a.retention DESC, a.name LIMIT 1;
    retention := coalesce(retention, minimum);
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_ring_retention() RETURNS interval
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (@extschema@._inbox_longest_retention()).retention;
END $$;
