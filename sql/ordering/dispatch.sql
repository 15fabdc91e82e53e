-- Sequence instances, and the order of their messages.

DROP FUNCTION IF EXISTS @extschema@._inbox_lock_context(text, text, interval, text);

-- Decides what happens to a message that is received, or retried after a failure: process, buffered or rejected.
-- The last three arguments are its declaration. The caller has read them under a lock of the table sequence_instance, so
-- they cannot change until the transaction ends.
CREATE OR REPLACE FUNCTION @extschema@._inbox_decide(
    instance @extschema@.sequence_instance, type text, key text, place bigint,
    condition jsonb, predecessors text[], recording_until timestamptz, OUT decision text, OUT reason text)
LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        -- Raises 40001 if the sequence was declared again after this transaction's snapshot.
        PERFORM FROM @extschema@.sequence_type s WHERE s.name = instance.name FOR SHARE;
    END IF;
    IF recording_until > clock_timestamp() THEN
        reason := NULL;
    ELSIF @extschema@._inbox_has_line(instance.next_position, instance.retain_until) THEN
        IF @extschema@._inbox_first_in_line(instance.id) < place THEN
            reason := 'waits for an earlier message of its context';
        END IF;
    ELSIF instance.next_position IS NULL THEN
        reason := 'waits for '
            || array_to_string(@extschema@._inbox_missing_types(instance.id, condition, predecessors), ', ');
    ELSE
        reason := @extschema@._inbox_position_conflict(instance, type, key, place);
        IF reason IS NOT NULL THEN
            decision := 'rejected';
            RETURN;
        ELSIF place > instance.next_position THEN
            reason := format('waits for position %s', instance.next_position);
        END IF;
    END IF;

    IF reason IS NULL THEN
        decision := 'process';
    ELSIF instance.state = 'EXPIRED' OR instance.closed_by_operator THEN
        decision := 'rejected';
        reason := format('the sequence instance has already ended, and the message %s', reason);
    ELSE
        decision := 'buffered';
    END IF;
END $$;

-- Marks messages of an instance as READY, so that inbox_next() hands them out. Returns whether there are any. They have been due
-- for a century, so that a clock that is set back does not hide them. The first one still comes first.
CREATE OR REPLACE FUNCTION @extschema@._inbox_mark_ready(instance bigint, messages bigint[]) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    now timestamptz := clock_timestamp();
    due timestamptz := now - interval '100 years';
BEGIN
    UPDATE @extschema@.sequenced_message m SET state = 'READY', rejected = false, next_attempt_at = due, state_changed_at = now
    WHERE m.id = ANY (messages);
    IF NOT FOUND THEN
        RETURN false;
    ELSIF @extschema@._inbox_read_setting('notify')::boolean THEN
        PERFORM pg_notify('sequential_inbox', instance::text);
    END IF;
    RETURN true;
END $$;

-- Marks the waiting messages of an instance as READY if their turn has come. Returns whether there are any.
CREATE OR REPLACE FUNCTION @extschema@._inbox_release_waiting(instance @extschema@.sequence_instance) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    now     timestamptz := clock_timestamp();
    waiting record;
    ready   bigint[] := '{}';
BEGIN
    IF instance.next_position IS NOT NULL THEN
        ready := ARRAY(
            SELECT m.id FROM @extschema@.sequenced_message m
            WHERE m.sequence_instance_id = instance.id AND m.state = 'WAITING' AND m.position <= instance.next_position);
    ELSE
        FOR waiting IN
            SELECT array_agg(m.id) AS messages, t.release_condition, t.predecessors, s.recording_until > now AS is_recording
            FROM @extschema@.sequenced_message m
            JOIN @extschema@.sequence_message_type t ON t.message_type = m.message_type
            JOIN @extschema@.sequence_type s ON s.name = t.sequence_name
            WHERE m.sequence_instance_id = instance.id AND m.state = 'WAITING'
            GROUP BY t.message_type, s.name
        LOOP
            IF waiting.is_recording
                OR @extschema@._inbox_missing_types(instance.id, waiting.release_condition, waiting.predecessors) IS NULL
            THEN
                ready := ready || waiting.messages;
            END IF;
        END LOOP;
    END IF;
    RETURN ready <> '{}' AND @extschema@._inbox_mark_ready(instance.id, ready);
END $$;

-- An instance is complete when no message is left to process and all its required types have passed. With position
-- ordering, a final type must have passed instead.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_complete(instance @extschema@.sequence_instance) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    retries bigint;
    types   text[];
    passed  text[];
BEGIN
    IF NOT @extschema@._inbox_stores(instance.id) THEN
        NULL;     -- the usual case
    ELSIF @extschema@._inbox_stores(instance.id, 'WAITING') OR @extschema@._inbox_stores(instance.id, 'READY') THEN
        RETURN false;
    ELSIF @extschema@._inbox_stores(instance.id, 'FAILED') THEN
        -- With IS NOT NULL in its WHERE clause, Postgres may read the whole index of next_attempt_at.
        SELECT count(m.next_attempt_at) INTO retries
        FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = instance.id AND m.state = 'FAILED';
        IF retries > 0 THEN
            RETURN false;
        END IF;
    END IF;

    SELECT s.required_types INTO types
    FROM @extschema@.sequence_type s
    WHERE s.name = instance.name AND s.messages <> '[]';
    passed := @extschema@._inbox_passed_types(instance.id, types);
    RETURN CASE WHEN instance.next_position IS NULL THEN passed @> types ELSE passed <> '{}' END;
END $$;

-- Call this whenever a message of a locked instance has passed. Marks the messages that waited for it as READY, or
-- closes the instance if it is complete. Returns whether a message is READY.
CREATE OR REPLACE FUNCTION @extschema@._inbox_release_successors(
    instance @extschema@.sequence_instance, processed bigint DEFAULT NULL)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    now    timestamptz;
    expiry timestamptz;
BEGIN
    IF @extschema@._inbox_has_line(instance.next_position, instance.retain_until) THEN
        RETURN @extschema@._inbox_move_line(instance.id);
    ELSIF instance.next_position IS NOT NULL THEN
        instance := @extschema@._inbox_advance(instance, processed);
    END IF;
    IF @extschema@._inbox_stores(instance.id, 'WAITING') AND @extschema@._inbox_release_waiting(instance)
        OR @extschema@._inbox_stores(instance.id, 'READY')
    THEN
        RETURN true;
    ELSIF instance.state = 'OPEN' AND @extschema@._inbox_may_be_complete(instance.id, instance.name)
        AND @extschema@._inbox_is_complete(instance)
    THEN
        -- Its claims are kept for a retention from now on.
        now := clock_timestamp();
        SELECT now + s.retention INTO expiry FROM @extschema@.sequence_type s WHERE s.name = instance.name;
        UPDATE @extschema@.sequence_instance i SET state = 'CLOSED', closed_at = now, retain_until = expiry
        WHERE i.id = instance.id;
    END IF;
    RETURN false;
END $$;
