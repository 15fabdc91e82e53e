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

-- The indexes can answer ">= ''". Otherwise, Postgres would expect to read whole tables, and compile the statements.
CREATE OR REPLACE FUNCTION @extschema@._inbox_ring_retention() RETURNS interval
LANGUAGE plpgsql STABLE AS $$
DECLARE
    longest interval := @extschema@._inbox_read_setting('claim_retention');
BEGIN
    RETURN greatest(
        longest,
        (SELECT max(@extschema@._inbox_stream_retention(s.ordering, s.required_types, s.retention))
         FROM @extschema@.sequence_type s WHERE s.name >= ''),
        (SELECT max(f.retention) FROM @extschema@.sequence_former_type f WHERE f.sequence_name >= ''));
END $$;

-- Returns that retention and the stream that asks for it, which is NULL if claim_retention does.
CREATE OR REPLACE FUNCTION @extschema@._inbox_longest_retention(OUT retention interval, OUT stream text)
LANGUAGE plpgsql STABLE SET search_path FROM CURRENT AS $$
DECLARE
    longest interval := @extschema@._inbox_ring_retention();
BEGIN
    retention := longest;
    IF longest > @extschema@._inbox_read_setting('claim_retention')::interval THEN
        stream := coalesce(
            (SELECT min(s.name) FROM @extschema@.sequence_type s
             WHERE @extschema@._inbox_stream_retention(s.ordering, s.required_types, s.retention) = longest),
            (SELECT min(f.sequence_name) FROM @extschema@.sequence_former_type f WHERE f.retention = longest));
    END IF;
END $$;
