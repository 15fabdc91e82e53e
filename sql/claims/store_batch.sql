-- The claim store for many claims at once. store.sql says where a claim lives.

-- Claims messages for a plain consumer, in the order of their ids, so that two batches cannot deadlock. Returns the new ones.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_sorted(ring_name text, keys text[]) RETURNS text[]
LANGUAGE plpgsql AS $$
BEGIN
    RETURN @extschema@._inbox_insert_plain_claims(ring_name, ARRAY(SELECT DISTINCT id COLLATE "C" FROM unnest(keys) AS id ORDER BY 1));
END $$;

-- Deletes the expired rows among the next claims of a stream's message type. Returns their number, and where to go on.
CREATE OR REPLACE FUNCTION @extschema@._inbox_expire_claim_range(
    type text, after text, claimed_before timestamptz, batch_size integer, OUT removed bigint, OUT last text)
LANGUAGE plpgsql AS $$
DECLARE
    old text[];
BEGIN
    SELECT CASE WHEN count(*) = batch_size THEN max(c.idempotence_id) END,
        array_agg(c.idempotence_id) FILTER (WHERE coalesce(c.processed_at, c.created_at) < claimed_before AND NOT EXISTS (
            SELECT FROM @extschema@.sequenced_message m
            WHERE m.message_type = type AND m.idempotence_id = c.idempotence_id AND m.sequence_instance_id IS NOT NULL))
    INTO last, old
    FROM (
        SELECT o.* FROM @extschema@.sequential_inbox_idempotence o
        WHERE o.message_type = type AND o.idempotence_id > after
        ORDER BY o.idempotence_id
        LIMIT batch_size) AS c;
    DELETE FROM @extschema@.sequential_inbox_idempotence c
    WHERE c.message_type = type AND c.idempotence_id = ANY (old) AND coalesce(c.processed_at, c.created_at) < claimed_before;
    GET DIAGNOSTICS removed = ROW_COUNT;
END $$;

-- Deletes expired rows of streams from sequential_inbox_idempotence. An index on their age would slow down every claim in this table.
-- Instead, each call looks at the lowest ids, which are the oldest if ids grow, and at the next part of a round through all ids.
-- Returns whether a tenth of those had expired: then another call pays off, and so expired rows never take more than about that share.
CREATE OR REPLACE FUNCTION @extschema@._inbox_expire_stream_claims(batch_size integer) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    now            timestamptz := clock_timestamp();
    ring_retention interval := @extschema@._inbox_read_setting('claim_retention');
    stream         record;
    part           record;
    more           boolean := false;
BEGIN
    FOR stream IN
        SELECT coalesce(t.message_type, s.name) AS type, c.idempotence_id AS cursor,
            now - greatest(ring_retention, CASE s.ordering WHEN 'position' THEN s.retention END) AS claimed_before
        FROM @extschema@.sequence_type s
        LEFT JOIN @extschema@.sequence_message_type t ON t.sequence_name = s.name
        LEFT JOIN @extschema@._inbox_expiry_cursor c ON c.message_type = coalesce(t.message_type, s.name)
        WHERE @extschema@._inbox_is_stream(s.ordering, s.required_types)
          AND (t.message_type IS NOT NULL OR NOT EXISTS (SELECT FROM @extschema@.sequence_message_type o WHERE o.message_type = s.name))
        ORDER BY 1
    LOOP
        part := @extschema@._inbox_expire_claim_range(stream.type, '', stream.claimed_before, batch_size);
        more := more OR part.removed * 10 >= batch_size;
        CONTINUE WHEN part.last IS NULL;
        part := @extschema@._inbox_expire_claim_range(stream.type, coalesce(stream.cursor, part.last), stream.claimed_before, batch_size);
        more := more OR part.removed * 10 >= batch_size;
        INSERT INTO @extschema@._inbox_expiry_cursor (message_type, idempotence_id) VALUES (stream.type, part.last)
        ON CONFLICT (message_type) DO UPDATE SET idempotence_id = EXCLUDED.idempotence_id;
    END LOOP;
    RETURN more;
END $$;
