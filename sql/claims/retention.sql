-- How long the ring of claim tables keeps claims. Plain consumers and streams share these tables, so the longest of
-- their retentions applies to all. A stream is a sequence whose contexts never end.

CREATE OR REPLACE FUNCTION @extschema@._inbox_is_stream(ordering text, required_types text[]) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN ordering <> 'conditions' AND required_types = '{}';

-- Returns the retention that a sequence needs from the ring. That is NULL if it is not a stream. It is also NULL for an
-- arrival stream with the default retention of 14 days, which follows the setting claim_retention instead.
CREATE OR REPLACE FUNCTION @extschema@._inbox_stream_retention(ordering text, required_types text[], retention interval)
RETURNS interval
LANGUAGE sql IMMUTABLE RETURN CASE
    WHEN @extschema@._inbox_is_stream(ordering, required_types) AND (ordering <> 'arrival' OR retention <> '14 days')
    THEN retention
END;

-- Returns the retention of the ring. The conditions ">= ''" are always true, but let the planner use the indexes. With
-- enable_seqscan off, reading whole tables would look so expensive that Postgres would JIT-compile the query.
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

-- Returns the retention of the ring, and the stream that needs it. The stream is NULL if claim_retention is at least as
-- long as what any stream needs.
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
