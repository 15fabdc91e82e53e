-- Functions for operators. They return false if the message or instance is no longer in a state that allows the change.

CREATE OR REPLACE FUNCTION @extschema@.inbox_retry(message_id bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    now      timestamptz := clock_timestamp();
    instance @extschema@.sequence_instance;
    message  @extschema@.sequenced_message;
BEGIN
    instance := @extschema@._inbox_lock_instance_of(message_id);
    SELECT m.* INTO message FROM @extschema@.sequenced_message m WHERE m.id = message_id AND m.state = 'FAILED';
    IF NOT FOUND THEN
        RETURN false;
    ELSIF instance.id IS NOT NULL THEN
        RETURN coalesce(@extschema@._inbox_requeue(instance, message), false);
    END IF;

    UPDATE @extschema@.sequenced_message m SET next_attempt_at = now, state_changed_at = now
    WHERE m.id = message_id AND m.state = 'FAILED';
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_retry IS
    'changes a FAILED message to READY, or to WAITING if a predecessor is missing; a plain consumer''s message is due at once';

CREATE OR REPLACE FUNCTION @extschema@.inbox_force(message_id bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    instance @extschema@.sequence_instance;
    message  @extschema@.sequenced_message;
BEGIN
    instance := @extschema@._inbox_lock_instance_of(message_id);
    IF instance.id IS NULL THEN
        RETURN @extschema@.inbox_retry(message_id);
    END IF;

    SELECT m.* INTO message FROM @extschema@.sequenced_message m WHERE m.id = message_id AND m.state IN ('WAITING', 'FAILED');
    IF NOT FOUND OR NOT @extschema@._inbox_claim_stored(message) THEN
        RETURN false;
    END IF;
    -- A rejected message has no place in the order.
    UPDATE @extschema@.sequenced_message m SET position = NULL WHERE m.id = message_id AND m.rejected;
    PERFORM @extschema@._inbox_mark_ready(instance.id, ARRAY[message_id]);
    RETURN true;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_force IS
    'changes a WAITING or FAILED message to READY, even if a predecessor is missing';

CREATE OR REPLACE FUNCTION @extschema@.inbox_skip(message_id bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    now      timestamptz := clock_timestamp();
    instance @extschema@.sequence_instance;
    message  @extschema@.sequenced_message;
BEGIN
    instance := @extschema@._inbox_lock_instance_of(message_id);
    SELECT m.* INTO message FROM @extschema@.sequenced_message m WHERE m.id = message_id;
    IF NOT FOUND OR NOT @extschema@._inbox_claim_stored(message) THEN
        RETURN false;
    END IF;

    PERFORM @extschema@._inbox_mark_processed(message.message_type, message.idempotence_id, instance.id);
    UPDATE @extschema@.sequenced_message m SET
        state = 'SKIPPED', next_attempt_at = NULL, state_changed_at = now,
        payload = NULL, message_key = NULL, headers = NULL
    WHERE m.id = message_id;
    IF instance.id IS NOT NULL THEN
        PERFORM @extschema@._inbox_release_successors(instance);
    END IF;
    RETURN true;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_skip IS
    'ends a message without processing it; its successors treat it as processed';

CREATE OR REPLACE FUNCTION @extschema@.inbox_skip_gap(sequence_instance_id bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    instance @extschema@.sequence_instance := @extschema@._inbox_lock_given_instance(sequence_instance_id);
    next     bigint;
BEGIN
    IF instance.next_position IS NULL THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('sequence "%s" is not ordered by position', instance.name),
            'Only positions can have gaps.', 'Use inbox_force() or inbox_skip() for single messages.');
    END IF;
    SELECT least(min(m.position), (SELECT min(place) FROM unnest(instance.processed_ahead) AS place WHERE place > 0)) INTO next
    FROM @extschema@.sequenced_message m
    WHERE m.sequence_instance_id = instance.id AND m.position >= instance.next_position AND NOT m.rejected;
    IF next > instance.next_position THEN
        instance.next_position := next;
        PERFORM @extschema@._inbox_release_successors(instance);
        RETURN true;
    END IF;
    RETURN false;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_skip_gap IS
    'position ordering: skips the missing positions before the next stored message; false: none is missing';

CREATE OR REPLACE FUNCTION @extschema@.inbox_force_all(sequence_instance_id bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    instance @extschema@.sequence_instance := @extschema@._inbox_lock_given_instance(sequence_instance_id);
    message  bigint;
    forced   boolean := false;
BEGIN
    FOR message IN
        SELECT m.id FROM @extschema@.sequenced_message m
        WHERE m.sequence_instance_id = instance.id AND m.state IN ('WAITING', 'FAILED') AND NOT m.rejected
        ORDER BY m.position, m.created_at
    LOOP
        forced := @extschema@.inbox_force(message) OR forced;
    END LOOP;
    RETURN forced;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_force_all IS
    'calls inbox_force() for all waiting and failed messages of an instance, except rejected ones';

-- Ends an open instance. Its waiting messages become dead letters. Those that are READY can still be handed out.
CREATE OR REPLACE FUNCTION @extschema@._inbox_end_instance(instance bigint, new_state text, by_operator boolean, reason text)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now     timestamptz := clock_timestamp();
    expiry  timestamptz;
    waiting record;
BEGIN
    DELETE FROM @extschema@.sequential_inbox_idempotence c
    USING @extschema@.sequenced_message m
    WHERE m.sequence_instance_id = instance AND m.state = 'WAITING'
      AND c.message_type = m.message_type AND c.idempotence_id = m.idempotence_id;
    FOR waiting IN
        SELECT m.message_type AS type, m.idempotence_id AS key
        FROM @extschema@.sequenced_message m
        WHERE m.sequence_instance_id = instance AND m.state = 'WAITING'
          AND @extschema@._inbox_ring_name('', instance) IS NOT NULL
    LOOP
        PERFORM @extschema@._inbox_delete_claim(waiting.type, waiting.key, instance);
    END LOOP;

    UPDATE @extschema@.sequenced_message m SET
        state = 'FAILED', rejected = true, last_error = coalesce(m.last_error, reason),
        next_attempt_at = NULL, state_changed_at = now
    WHERE m.sequence_instance_id = instance AND m.state = 'WAITING';

    -- A line ends, too. A stream was to be kept for ever.
    UPDATE @extschema@.sequenced_message m SET position = NULL
    FROM @extschema@.sequence_instance i
    WHERE m.sequence_instance_id = instance AND i.id = instance AND i.next_position IS NULL AND i.retain_until = 'infinity';
    SELECT now + s.retention INTO expiry
    FROM @extschema@.sequence_instance i JOIN @extschema@.sequence_type s ON s.name = i.name WHERE i.id = instance;
    UPDATE @extschema@.sequence_instance i SET
        state = new_state, closed_at = now, closed_by_operator = by_operator,
        retain_until = CASE i.retain_until WHEN 'infinity' THEN expiry ELSE i.retain_until END
    WHERE i.id = instance;
END $$;

CREATE OR REPLACE FUNCTION @extschema@.inbox_close(sequence_instance_id bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    instance @extschema@.sequence_instance := @extschema@._inbox_lock_given_instance(sequence_instance_id);
BEGIN
    IF instance.state = 'OPEN' THEN
        PERFORM @extschema@._inbox_end_instance(instance.id, 'CLOSED', true, 'an operator closed the sequence instance');
        RETURN true;
    END IF;
    RETURN false;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_close IS 'closes an open instance; its waiting messages become dead letters';
