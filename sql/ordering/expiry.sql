-- Deletes old instances and dead letters.

-- Deletes the expired dead letters of plain consumers. Returns their number.
CREATE OR REPLACE FUNCTION @extschema@._inbox_remove_dead_letters(batch_size integer) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    failed_before timestamptz := clock_timestamp() - @extschema@._inbox_read_setting('dead_letter_retention')::interval;
    removed       bigint;
BEGIN
    -- The index can answer the first line.
    DELETE FROM @extschema@.sequenced_message m
    WHERE m.id = ANY (ARRAY(
        SELECT o.id FROM @extschema@.sequenced_message o
        WHERE o.sequence_instance_id IS NULL AND o.state = 'FAILED' AND o.position IS NULL AND o.created_at < failed_before
          AND o.state_changed_at < failed_before AND o.next_attempt_at IS NULL
        LIMIT batch_size
        FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS removed = ROW_COUNT;
    RETURN removed;
END $$;

-- Of the given ended instances, returns those whose claims and dead letters are all older than their retention. Without
-- a list, returns any of them.
CREATE OR REPLACE FUNCTION @extschema@._inbox_removable_instances(candidates bigint[], batch_size integer)
RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    now           timestamptz := clock_timestamp();
    failed_before timestamptz := now - @extschema@._inbox_read_setting('dead_letter_retention')::interval;
BEGIN
    RETURN ARRAY(
        SELECT i.id
        FROM @extschema@.sequence_type s
        JOIN @extschema@.sequence_instance i ON i.name = s.name
        WHERE i.state IN ('CLOSED', 'EXPIRED')
          AND i.retain_until BETWEEN '-infinity' AND now     -- a range, so that Postgres expects few rows and uses the index
          AND (candidates IS NULL OR i.id = ANY (candidates))
          AND NOT (i.state = 'EXPIRED' AND @extschema@._inbox_is_stream(s.ordering, s.required_types))
          AND NOT EXISTS (
              SELECT FROM @extschema@.sequential_inbox_idempotence c
              WHERE c.sequence_instance_id = i.id AND coalesce(c.processed_at, c.created_at) > now - s.retention)
          AND NOT EXISTS (
              SELECT FROM @extschema@.sequenced_message m
              WHERE m.sequence_instance_id = i.id AND (
                  m.state IN ('WAITING', 'READY') OR m.state = 'FAILED' AND m.state_changed_at > failed_before))
        LIMIT batch_size);
END $$;

-- Streams never end. But their instances can have an end from an older version, or from a declaration with a final type. Such
-- instances also have claims of their own, which are kept for claim_retention. If a declaration gives a stream an end, its instances
-- get one, too. Returns the number of changes.
CREATE OR REPLACE FUNCTION @extschema@._inbox_keep_streams(batch_size integer) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    now            timestamptz := clock_timestamp();
    claimed_before timestamptz := now - @extschema@._inbox_read_setting('claim_retention')::interval;
    ended          record;
    type           text;
    old            text[];
    changes        bigint := 0;
    count          bigint;
BEGIN
    UPDATE @extschema@.sequence_instance i SET state = 'OPEN', closed_at = NULL, retain_until = 'infinity'
    WHERE i.id = ANY (ARRAY(
        SELECT o.id
        FROM @extschema@.sequence_type s JOIN @extschema@.sequence_instance o ON o.name = s.name
        WHERE @extschema@._inbox_is_stream(s.ordering, s.required_types) AND o.state IN ('OPEN', 'EXPIRED')
          AND o.retain_until BETWEEN '-infinity' AND now
        LIMIT batch_size
        FOR UPDATE OF o SKIP LOCKED));
    GET DIAGNOSTICS changes = ROW_COUNT;
    FOR ended IN
        SELECT o.id, now + s.retention AS expiry
        FROM @extschema@.sequence_type s JOIN @extschema@.sequence_instance o ON o.name = s.name
        WHERE NOT @extschema@._inbox_is_stream(s.ordering, s.required_types) AND o.state = 'OPEN' AND o.retain_until = 'infinity'
        LIMIT batch_size
        FOR UPDATE OF o SKIP LOCKED
    LOOP
        UPDATE @extschema@.sequence_instance i SET retain_until = ended.expiry WHERE i.id = ended.id;
        changes := changes + 1;
    END LOOP;

    FOR type IN
        SELECT t.message_type FROM @extschema@.sequence_message_type t JOIN @extschema@.sequence_type s ON s.name = t.sequence_name
        WHERE @extschema@._inbox_is_stream(s.ordering, s.required_types)
    LOOP
        old := ARRAY(
            SELECT c.idempotence_id
            FROM (
                SELECT o.* FROM @extschema@.sequential_inbox_idempotence o
                WHERE o.message_type = type
                ORDER BY o.idempotence_id
                LIMIT batch_size) AS c
            WHERE coalesce(c.processed_at, c.created_at) < claimed_before AND NOT EXISTS (
                SELECT FROM @extschema@.sequenced_message m
                WHERE m.message_type = type AND m.idempotence_id = c.idempotence_id AND m.sequence_instance_id IS NOT NULL));
        DELETE FROM @extschema@.sequential_inbox_idempotence c WHERE c.message_type = type AND c.idempotence_id = ANY (old);
        GET DIAGNOSTICS count = ROW_COUNT;
        changes := changes + count;
    END LOOP;
    RETURN changes;
END $$;
