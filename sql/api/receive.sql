-- Receiving the messages of declared sequences.

-- Stores a message that has to wait. A rejected message becomes a dead letter and loses its claim. A message that has
-- failed before keeps its record.
CREATE OR REPLACE FUNCTION @extschema@._inbox_store_message(
    type text, key text, instance @extschema@.sequence_instance, place bigint, rejection text,
    new_payload bytea, new_message_key bytea, new_headers jsonb)
RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    now         timestamptz := clock_timestamp();
    is_rejected boolean := rejection IS NOT NULL;
    new_state   text := CASE WHEN is_rejected THEN 'FAILED' ELSE 'WAITING' END;
    stored      bigint;
BEGIN
    PERFORM @extschema@._inbox_check_content(new_payload, new_message_key, new_headers);
    INSERT INTO @extschema@.sequenced_message AS m
        (message_type, idempotence_id, sequence_instance_id, position, state, rejected, last_error, state_changed_at,
         payload, message_key, headers)
    VALUES
        (type, key, instance.id, place, new_state, is_rejected, rejection, now,
         new_payload, new_message_key, new_headers)
    ON CONFLICT (message_type, idempotence_id, (sequence_instance_id IS NULL)) DO UPDATE SET
        sequence_instance_id = EXCLUDED.sequence_instance_id,
        position = EXCLUDED.position,
        state = EXCLUDED.state,
        rejected = EXCLUDED.rejected,
        last_error = coalesce(EXCLUDED.last_error, m.last_error),
        next_attempt_at = NULL,
        state_changed_at = EXCLUDED.state_changed_at,
        payload = EXCLUDED.payload,
        message_key = EXCLUDED.message_key,
        headers = EXCLUDED.headers
    RETURNING m.id INTO stored;
    IF is_rejected THEN
        PERFORM @extschema@._inbox_delete_claim(type, key, instance.id);
    ELSIF instance.state = 'CLOSED' THEN
        PERFORM @extschema@._inbox_reopen(instance);
    END IF;
    RETURN stored;
END $$;

-- Arrival ordering: receives a message. Only a context with messages in line has an open instance.
CREATE OR REPLACE FUNCTION @extschema@._inbox_receive_by_arrival(
    sequence text, type text, key text, context text, is_recording boolean, payload bytea, message_key bytea, headers jsonb,
    OUT decision text, OUT reason text, OUT sequence_instance_id bigint, OUT message_id bigint, OUT released boolean)
LANGUAGE plpgsql AS $$
DECLARE
    instance   @extschema@.sequence_instance;
    known      @extschema@.sequenced_message;
    home       bigint;
    is_claimed boolean;
BEGIN
    -- If a failure was recorded while this waited for the claim, the inner block gives the claim back, and this begins again. Locks of
    -- instances come before claims.
    LOOP
        SELECT i.id INTO home FROM @extschema@.sequence_instance i WHERE i.name = sequence AND i.context_id = context;
        PERFORM @extschema@._inbox_lock_contexts(type, key, home);
        IF current_setting('transaction_isolation') = 'read committed' THEN
            instance := @extschema@._inbox_lock_line(sequence, context);
        ELSE
            -- Creating the instance raises 40001 if a failure has created it after this transaction's snapshot.
            instance := @extschema@._inbox_lock_context(sequence, 'arrival', context);
        END IF;
        BEGIN
            is_claimed := NOT EXISTS (
                    SELECT FROM @extschema@.sequential_inbox_idempotence c WHERE c.message_type = type AND c.idempotence_id = key)
                AND @extschema@._inbox_insert_plain_claim(chr(1) || type, key);
            EXIT WHEN NOT is_claimed OR instance.id IS NOT NULL OR NOT EXISTS (
                SELECT FROM @extschema@.sequence_instance i WHERE i.name = sequence AND i.context_id = context AND i.state = 'OPEN');
            RAISE SQLSTATE 'IB001';
        EXCEPTION
            WHEN SQLSTATE 'IB001' THEN NULL;
        END;
    END LOOP;

    IF NOT is_claimed THEN
        decision := 'duplicate';
        SELECT m.id, m.sequence_instance_id INTO message_id, sequence_instance_id
        FROM @extschema@.sequenced_message m
        WHERE m.message_type = type AND m.idempotence_id = key AND m.sequence_instance_id IS NOT NULL;
        released := @extschema@._inbox_stores(coalesce(sequence_instance_id, instance.id), 'READY');
        RETURN;
    END IF;

    SELECT m.* INTO known
    FROM @extschema@.sequenced_message m
    WHERE m.message_type = type AND m.idempotence_id = key AND m.sequence_instance_id IS NOT NULL;
    IF known.sequence_instance_id <> instance.id THEN
        known.position := NULL;
    END IF;
    sequence_instance_id := instance.id;
    IF NOT is_recording AND @extschema@._inbox_first_in_line(instance.id) < coalesce(known.position, 9223372036854775807) THEN
        decision := 'buffered';
        reason := 'waits for an earlier message of its context';
        message_id := @extschema@._inbox_store_message(
            type, key, instance, coalesce(known.position, @extschema@._inbox_end_of_line(instance.id)), NULL,
            payload, message_key, headers);
        released := @extschema@._inbox_stores(instance.id, 'READY');
    ELSE
        decision := 'process';
        PERFORM @extschema@._inbox_resolve_failure(type, key, coalesce(known.sequence_instance_id, instance.id, 0));
        released := instance.id IS NOT NULL AND @extschema@._inbox_release_successors(instance);
    END IF;
    IF known.sequence_instance_id IS DISTINCT FROM instance.id AND known.id IS NOT NULL THEN
        PERFORM @extschema@._inbox_release_successors(@extschema@._inbox_lock_instance(known.sequence_instance_id));
    END IF;
END $$;

CREATE OR REPLACE FUNCTION @extschema@.inbox_receive(
    message_type text, idempotence_id text, context_id text,
    payload bytea DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    "position" bigint DEFAULT NULL, wait boolean DEFAULT true,
    OUT decision text, OUT reason text, OUT sequence_instance_id bigint, OUT message_id bigint, OUT released boolean)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    declared      record;
    instance      @extschema@.sequence_instance;
    verdict       record;
    processed_at  timestamptz;
    is_claimed    boolean;
    is_missing    boolean;
    first_context text;
    old_timeout   text;
BEGIN
    IF wait IS NOT TRUE THEN
        PERFORM @extschema@._inbox_check_text('wait', wait::text, 5);
        BEGIN
            old_timeout := @extschema@._inbox_set_lock_timeout('10ms');
            SELECT r.* INTO decision, reason, sequence_instance_id, message_id, released
            FROM @extschema@.inbox_receive(
                message_type, idempotence_id, context_id, payload, message_key, headers, position) AS r;
            PERFORM @extschema@._inbox_set_lock_timeout(old_timeout);
        EXCEPTION
            WHEN lock_not_available THEN
                decision := @extschema@._inbox_count('sequence', message_type, 'in_flight');
                released := false;
        END;
        RETURN;
    END IF;

    -- This only locks the table, so that nobody can change the declaration. On Citus, LOCK TABLE would involve all nodes.
    UPDATE @extschema@.sequence_instance i SET state = i.state WHERE false;
    IF @extschema@._inbox_is_valid_key(message_type, idempotence_id) IS NOT TRUE THEN
        PERFORM @extschema@._inbox_check_key('message_type', message_type, 'idempotence_id', idempotence_id);
    END IF;
    SELECT t.release_condition, t.predecessors, s.name, s.ordering, s.retention, s.recording_until,
        @extschema@._inbox_is_stream(s.ordering, s.required_types) AS is_stream,
        EXISTS (
            SELECT FROM @extschema@.sequential_inbox_idempotence c
            WHERE c.message_type = message_type AND c.idempotence_id = idempotence_id) AS is_claimed
    INTO declared
    FROM @extschema@.sequence_message_type t
    JOIN @extschema@.sequence_type s ON s.name = t.sequence_name
    WHERE t.message_type = message_type;
    IF NOT FOUND THEN
        PERFORM @extschema@._inbox_raise_undeclared('message type', message_type);
    ELSIF context_id IS NULL THEN
        decision := @extschema@._inbox_count('sequence', message_type, 'direct');
        released := false;
        RETURN;
    ELSIF NOT octet_length(context_id) BETWEEN 1 AND 1024 THEN
        PERFORM @extschema@._inbox_check_text('context_id', context_id, 1024);
    ELSIF declared.ordering = 'arrival' THEN
        SELECT r.* INTO decision, reason, sequence_instance_id, message_id, released
        FROM @extschema@._inbox_receive_by_arrival(
            declared.name, message_type, idempotence_id, context_id, coalesce(declared.recording_until > clock_timestamp(), false),
            payload, message_key, headers) AS r;
        decision := @extschema@._inbox_count('sequence', message_type, decision);
        RETURN;
    ELSIF declared.ordering = 'conditions' THEN
        position := NULL;
    ELSIF (position BETWEEN 1 AND 9223372036854775806) IS NOT TRUE THEN
        PERFORM @extschema@._inbox_check_position(declared.name, position);
    END IF;

    -- A duplicate needs no lock. At other isolation levels, the claim may have been given back after the snapshot.
    IF declared.is_claimed AND current_setting('transaction_isolation') = 'read committed'
        OR declared.ordering = 'position' AND @extschema@._inbox_ring_has(chr(1) || message_type, idempotence_id)
    THEN
        decision := 'duplicate';
    ELSE
        instance := @extschema@._inbox_lock_context(declared.name, declared.ordering, context_id);
        verdict := @extschema@._inbox_decide(
            instance, message_type, idempotence_id, position,
            declared.release_condition, declared.predecessors, declared.recording_until);
        IF declared.is_stream THEN
            is_claimed := @extschema@._inbox_insert_claim(message_type, idempotence_id, instance.id);
        ELSE
            IF verdict.decision = 'process' THEN
                processed_at := clock_timestamp();
            END IF;
            INSERT INTO @extschema@.sequential_inbox_idempotence
                (message_type, idempotence_id, sequence_instance_id, processed_at)
            VALUES (message_type, idempotence_id, instance.id, processed_at)
            ON CONFLICT DO NOTHING;
            is_claimed := FOUND;
        END IF;
        decision := CASE WHEN is_claimed THEN verdict.decision ELSE 'duplicate' END;
    END IF;

    IF decision = 'duplicate' THEN
        SELECT m.id, m.sequence_instance_id INTO message_id, sequence_instance_id
        FROM @extschema@.sequenced_message m
        WHERE m.message_type = message_type AND m.idempotence_id = idempotence_id AND m.sequence_instance_id IS NOT NULL;
        SELECT i.id, i.context_id INTO sequence_instance_id, first_context
        FROM @extschema@.sequence_instance i
        WHERE i.id = coalesce((
            SELECT c.sequence_instance_id FROM @extschema@.sequential_inbox_idempotence c
            WHERE c.message_type = message_type AND c.idempotence_id = idempotence_id), sequence_instance_id);
        IF first_context IS DISTINCT FROM context_id THEN     -- NULL: the ring does not know the context
            SELECT i.* INTO instance
            FROM @extschema@.sequence_instance i WHERE i.name = declared.name AND i.context_id = context_id;
            is_missing := declared.ordering = 'position' AND (declared.recording_until > clock_timestamp()) IS NOT TRUE
                AND @extschema@._inbox_position_conflict(instance, message_type, idempotence_id, position) IS NULL;
            IF is_missing AND (
                first_context IS NOT NULL OR instance.id IS NULL OR instance.next_position = 1 AND instance.processed_ahead = '{}')
            THEN
                -- A duplicate would have its position there. This context would wait for it forever.
                PERFORM @extschema@._inbox_raise_invalid(
                    format('two messages of type "%s" have the id "%s"',
                        @extschema@._inbox_shorten(message_type), @extschema@._inbox_shorten(idempotence_id)),
                    format('One was received in %s, the other one has position %s in context "%s".',
                        coalesce('context "' || @extschema@._inbox_shorten(first_context) || '"', 'another context'),
                        position, @extschema@._inbox_shorten(context_id)),
                    'Use ids that are unique for each message type.');
            END IF;
            reason := CASE
                WHEN first_context IS NOT NULL THEN format('the message was received in context "%s"', first_context)
                WHEN is_missing THEN format('a message with this id was received, but not at position %s', position)
            END;
            sequence_instance_id := coalesce(sequence_instance_id, instance.id);
        END IF;
        released := @extschema@._inbox_stores(sequence_instance_id, 'READY');
    ELSIF decision = 'process' THEN
        sequence_instance_id := instance.id;
        PERFORM @extschema@._inbox_resolve_failure(message_type, idempotence_id, instance.id);
        released := @extschema@._inbox_release_successors(instance, position);
    ELSE
        sequence_instance_id := instance.id;
        reason := verdict.reason;
        message_id := @extschema@._inbox_store_message(
            message_type, idempotence_id, instance, position, CASE decision WHEN 'rejected' THEN reason END,
            payload, message_key, headers);
        released := @extschema@._inbox_stores(instance.id, 'READY');
    END IF;
    decision := @extschema@._inbox_count('sequence', message_type, decision);
END $$;
DROP FUNCTION IF EXISTS @extschema@._inbox_receive_in_order(text, text, text, bigint);
COMMENT ON FUNCTION @extschema@.inbox_receive(text, text, text, bytea, bytea, jsonb, bigint, boolean) IS
    'receives a message of a declared sequence; the decision is process, buffered, duplicate, direct, rejected or in_flight';
