-- Former types: names under which a sequence has claimed messages, and no longer does. A delivery also looks for its id
-- under them, which is slower. So they are only noted where they are needed, and end with their claims.
-- Access: operator.

-- Notes what a change of a declaration leaves behind. Expects the lock of declarations.
--
--     known      the old declaration. NULL for a new sequence, which may have been a plain consumer
--     declared   the new one. NULL if the sequence is dropped
CREATE OR REPLACE FUNCTION @extschema@._inbox_remember_types(
    sequence text, known @extschema@.sequence_type, declared @extschema@.sequence_type)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    has_no_types boolean := @extschema@._inbox_is_untyped(declared);
    gets_types   boolean := NOT has_no_types AND CASE
        WHEN known.name IS NOT NULL THEN @extschema@._inbox_is_untyped(known)
        WHEN @extschema@._inbox_has_claims(sequence, true) THEN true
        ELSE EXISTS (SELECT FROM @extschema@.sequenced_message m
            WHERE m.message_type = sequence AND num_nulls(m.sequence_instance_id) = 1)
    END;
    used_ring    boolean := known.name IS NOT NULL AND @extschema@._inbox_ring_name(known, '') IS NOT NULL;
    -- Then even the types that stay have claims in a place that the new declaration does not maintain.
    leaves_ring  boolean := used_ring AND (declared.ordering = 'conditions'
        OR known.required_types = '{}' AND declared.required_types <> '{}');
    type         text;
BEGIN
    FOR type IN
        SELECT t.message_type FROM @extschema@.sequence_message_type t WHERE t.sequence_name = sequence
        UNION SELECT sequence WHERE gets_types
        UNION SELECT m.message_type FROM @extschema@.sequenced_message m
            WHERE (m.invalid ->> 'consumer') COLLATE "C" = sequence AND m.invalid IS NOT NULL
              AND m.sequence_instance_id IS NOT NULL
    LOOP
        CONTINUE WHEN CASE
            WHEN type = sequence AND (gets_types OR has_no_types) THEN has_no_types
            ELSE NOT leaves_ring AND declared.messages @> jsonb_build_array(jsonb_build_object('type', type))
        END;
        INSERT INTO @extschema@.sequence_former_type AS f
            (sequence_name, message_type, for_all_types, was_stream, noted_at, retention)
        VALUES (sequence, type, gets_types AND type = sequence, used_ring, 'infinity',
            @extschema@._inbox_stream_retention(known.ordering, known.required_types, known.retention))
        ON CONFLICT (sequence_name, message_type) DO UPDATE SET
            for_all_types = f.for_all_types OR EXCLUDED.for_all_types, was_stream = f.was_stream OR EXCLUDED.was_stream,
            noted_at = EXCLUDED.noted_at, retention = coalesce(EXCLUDED.retention, f.retention);
    END LOOP;
    UPDATE @extschema@.sequence_former_type f SET retention = declared.retention     -- it applies to existing claims
    WHERE f.sequence_name = sequence AND f.retention <> declared.retention;
END $$;

-- Deletes the former types whose claims have expired. A stored message renews its claim when it is processed, so the
-- retention begins when housekeeping finds none from before the declaration changed. Later ones must not count: the
-- name can stay in use for ever, for example by a plain consumer. Takes the lock that keeps declarations as they are.
CREATE OR REPLACE FUNCTION @extschema@._inbox_forget_types() RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    former    @extschema@.sequence_former_type;
    declared  @extschema@.sequence_type;
    is_former boolean;     -- if a declaration uses the name, its messages and claims say nothing
    ended_at  timestamptz;
BEGIN
    PERFORM @extschema@._inbox_lock_declarations();
    FOR former IN SELECT f.* FROM @extschema@.sequence_former_type f ORDER BY f.sequence_name, f.message_type LOOP
        declared := @extschema@._inbox_declaration(former.sequence_name);
        is_former := CASE
            WHEN former.for_all_types THEN NOT @extschema@._inbox_is_untyped(declared)
            ELSE @extschema@._inbox_sequence_of(former.message_type) IS NULL
        END;
        ended_at := CASE
            WHEN is_former AND EXISTS (SELECT FROM @extschema@.sequenced_message m
                WHERE m.message_type = former.message_type AND m.state <> 'SKIPPED'
                  AND (former.for_all_types OR m.sequence_instance_id IS NOT NULL)
                  AND m.created_at <= declared.declared_at AND m.created_at <= former.noted_at) THEN 'infinity'
            ELSE least(former.noted_at, clock_timestamp())
        END;
        IF ended_at <> former.noted_at THEN
            UPDATE @extschema@.sequence_former_type f SET noted_at = ended_at
            WHERE f.sequence_name = former.sequence_name AND f.message_type = former.message_type;
        ELSIF ended_at < clock_timestamp() - greatest(
            @extschema@._inbox_read_setting('claim_retention')::interval, former.retention,
            @extschema@._inbox_stream_retention(declared.ordering, declared.required_types, declared.retention))
        THEN
            -- The claims of a sequence that ends last as long as their instances, but need nothing from the ring.
            IF is_former AND NOT @extschema@._inbox_is_stream(declared.ordering, declared.required_types)
                AND EXISTS (SELECT FROM @extschema@._inbox_retained c WHERE c.type = former.message_type)
            THEN
                UPDATE @extschema@.sequence_former_type f SET retention = NULL
                WHERE f.sequence_name = former.sequence_name AND f.message_type = former.message_type
                  AND f.retention IS NOT NULL;
            ELSE
                DELETE FROM @extschema@.sequence_former_type f
                WHERE f.sequence_name = former.sequence_name AND f.message_type = former.message_type;
            END IF;
        END IF;
    END LOOP;
END $$;
