-- Claims of both kinds. For a plain consumer, "type" is its name and the instance is NULL.

-- What ends has its claims with its instance, and loses them with it. A stream never ends. So its claims are in the ring, like
-- those of plain consumers, and are kept for claim_retention.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_stream(ordering text, required_types text[]) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN ordering <> 'conditions' AND required_types = '{}';

-- Returns the name under which the ring may have a claim: that of a plain consumer (NULL as instance), or a message type. A
-- character that nobody uses keeps a message type apart from a consumer of the same name. Returns NULL if the sequence is ordered by
-- conditions. A position sequence can become a stream, or get an end, by a new declaration. So its claims can be in both places.
CREATE OR REPLACE FUNCTION @extschema@._inbox_ring_name(type text, instance bigint) RETURNS text
LANGUAGE plpgsql AS $$
BEGIN
    IF instance IS NULL THEN
        RETURN type;
    ELSIF EXISTS (
        SELECT FROM @extschema@.sequence_instance i JOIN @extschema@.sequence_type s ON s.name = i.name
        WHERE i.id = instance AND s.ordering <> 'conditions')
    THEN
        RETURN chr(1) || type;
    END IF;
    RETURN NULL;
END $$;

-- Inserts a claim and nothing else. Waits while another transaction has the message. Returns false for a duplicate.
CREATE OR REPLACE FUNCTION @extschema@._inbox_insert_claim(type text, key text, instance bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    ring_name text := @extschema@._inbox_ring_name(type, instance);
BEGIN
    IF instance IS NULL THEN
        RETURN @extschema@._inbox_insert_plain_claim(type, key);
    ELSIF ring_name IS NOT NULL THEN
        -- This raises 40001 if the claim was given back after the snapshot.
        PERFORM FROM @extschema@.sequential_inbox_idempotence c
        WHERE c.message_type = type AND c.idempotence_id = key FOR KEY SHARE;
        IF FOUND THEN
            RETURN false;
        ELSIF EXISTS (
            SELECT FROM @extschema@.sequence_instance i JOIN @extschema@.sequence_type s ON s.name = i.name
            WHERE i.id = instance AND @extschema@._inbox_is_stream(s.ordering, s.required_types))
        THEN
            RETURN @extschema@._inbox_insert_plain_claim(ring_name, key);
        ELSIF @extschema@._inbox_ring_has(ring_name, key) THEN
            RETURN false;
        END IF;
    END IF;
    INSERT INTO @extschema@.sequential_inbox_idempotence (message_type, idempotence_id, sequence_instance_id)
    VALUES (type, key, instance)
    ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;

-- Deletes the claim of this instance, unless the message is processed. Returns its attempts as "failures".
CREATE OR REPLACE FUNCTION @extschema@._inbox_delete_claim(
    type text, key text, instance bigint, OUT is_deleted boolean, OUT failures integer)
LANGUAGE plpgsql AS $$
DECLARE
    ring_name text := @extschema@._inbox_ring_name(type, instance);
BEGIN
    IF instance IS NOT NULL THEN
        DELETE FROM @extschema@.sequential_inbox_idempotence c
        WHERE c.message_type = type AND c.idempotence_id = key
          AND c.sequence_instance_id = instance AND c.processed_at IS NULL
        RETURNING c.attempts INTO failures;
        is_deleted := FOUND;
    END IF;
    IF is_deleted IS NOT TRUE AND ring_name IS NOT NULL THEN
        SELECT d.is_deleted, d.failures INTO is_deleted, failures
        FROM @extschema@._inbox_delete_plain_claim(ring_name, key, false) AS d;
    END IF;
END $$;

-- Marks a claimed message as processed.
CREATE OR REPLACE FUNCTION @extschema@._inbox_mark_processed(type text, key text, instance bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now           timestamptz := clock_timestamp();
    current_table integer;
    ring_name     text;
    failures      integer;
BEGIN
    IF instance IS NOT NULL THEN
        UPDATE @extschema@.sequential_inbox_idempotence c SET processed_at = now
        WHERE c.message_type = type AND c.idempotence_id = key;
        IF FOUND THEN
            RETURN;
        END IF;
    END IF;
    ring_name := @extschema@._inbox_ring_name(type, instance);
    IF ring_name IS NULL THEN
        RETURN;
    ELSIF instance IS NOT NULL THEN
        -- A message of a stream may have been stored for so long that its claim expires soon, or is gone. Only the current table keeps it
        -- for a whole retention from now on. A plain consumer has just made its claim.
        current_table := @extschema@._inbox_enter_ring() % 3;
        IF NOT EXISTS (
            SELECT FROM @extschema@._inbox_plain_claim c
            WHERE c.place = current_table AND c.consumer = ring_name AND c.message_id = key)
        THEN
            SELECT d.failures INTO failures FROM @extschema@._inbox_delete_plain_claim(ring_name, key, true) AS d;
            PERFORM @extschema@._inbox_insert_plain_claim(ring_name, key);
        END IF;
    END IF;
    PERFORM @extschema@._inbox_update_plain_claim(ring_name, key, now, failures, NULL);
END $$;

-- Deletes the failure of a message that the caller has just claimed, and keeps the number of attempts in the claim.
CREATE OR REPLACE FUNCTION @extschema@._inbox_resolve_failure(type text, key text, instance bigint) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    failures integer;
    probe    bigint;
BEGIN
    IF current_setting('transaction_isolation') = 'read committed' AND NOT @extschema@._inbox_is_stored(type, key) THEN
        RETURN;
    END IF;
    DELETE FROM @extschema@.sequenced_message m
    WHERE m.message_type = type AND m.idempotence_id = key AND (m.sequence_instance_id IS NULL) = (instance IS NULL)
    RETURNING m.attempts INTO failures;
    IF FOUND THEN
        IF instance IS NOT NULL THEN
            UPDATE @extschema@.sequential_inbox_idempotence c SET attempts = failures
            WHERE c.message_type = type AND c.idempotence_id = key;
        END IF;
        IF instance IS NULL OR NOT FOUND THEN
            PERFORM @extschema@._inbox_update_plain_claim(
                @extschema@._inbox_ring_name(type, instance), key, NULL, failures, NULL);
        END IF;
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        -- This transaction does not see a failure that was recorded after its snapshot. The unique index does, and so
        -- this INSERT raises 40001.
        INSERT INTO @extschema@.sequenced_message (message_type, idempotence_id, sequence_instance_id, state)
        VALUES (type, key, instance, 'FAILED')
        ON CONFLICT DO NOTHING
        RETURNING id INTO probe;
        DELETE FROM @extschema@.sequenced_message m WHERE m.id = probe;
    END IF;
END $$;
