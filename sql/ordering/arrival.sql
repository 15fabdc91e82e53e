-- Ordering by arrival.

-- Arrival ordering: returns the first place in line, or NULL if no message holds back others. With on_failure => 'skip', dead letters
-- do not. There is one query for each state, because then each one reads a single entry of the index.
CREATE OR REPLACE FUNCTION @extschema@._inbox_first_in_line(instance bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    failed bigint;
BEGIN
    SELECT min(m.position) INTO failed
    FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = instance AND m.state = 'FAILED';
    IF failed IS NOT NULL AND EXISTS (
        SELECT FROM @extschema@.sequence_instance i JOIN @extschema@.sequence_type s ON s.name = i.name
        WHERE i.id = instance AND s.on_failure = 'skip')
    THEN
        SELECT min(m.position) INTO failed
        FROM @extschema@.sequenced_message m
        WHERE m.sequence_instance_id = instance AND m.state = 'FAILED' AND m.next_attempt_at IS NOT NULL;
    END IF;
    RETURN least(failed,
        (SELECT min(m.position) FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = instance AND m.state = 'READY'),
        (SELECT min(m.position) FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = instance AND m.state = 'WAITING'));
END $$;

-- Arrival ordering: locks the instance of a message that has failed, before the caller claims the message. If it is sent again with
-- another context, this locks the instances of both, always in the same order.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_contexts(type text, key text, instance bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    old bigint;
BEGIN
    SELECT m.sequence_instance_id INTO old
    FROM @extschema@.sequenced_message m
    WHERE m.message_type = type AND m.idempotence_id = key AND m.sequence_instance_id IS NOT NULL;
    IF FOUND THEN
        PERFORM @extschema@._inbox_lock_instance(least(old, instance)), @extschema@._inbox_lock_instance(old);
    END IF;
END $$;

-- Arrival ordering: locks the instance of a context, if messages may be in line.
CREATE OR REPLACE FUNCTION @extschema@._inbox_lock_line(sequence text, context text) RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    instance @extschema@.sequence_instance;
BEGIN
    UPDATE @extschema@.sequence_instance i SET state = i.state
    WHERE i.name = sequence AND i.context_id = context AND i.state = 'OPEN'
    RETURNING i.* INTO instance;
    RETURN instance;
END $$;

-- Arrival ordering: returns the place behind all messages in line.
CREATE OR REPLACE FUNCTION @extschema@._inbox_end_of_line(instance bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN 1 + greatest(0,
        (SELECT max(m.position) FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = instance AND m.state = 'FAILED'),
        (SELECT max(m.position) FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = instance AND m.state = 'READY'),
        (SELECT max(m.position) FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = instance AND m.state = 'WAITING'));
END $$;

-- Arrival ordering: whether messages of this context may be in line. Only then is its instance open.
CREATE OR REPLACE FUNCTION @extschema@._inbox_has_line(next_position bigint, retain_until timestamptz) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN next_position IS NULL AND retain_until = 'infinity';

-- Arrival ordering: marks the first message in line as READY, if it waits. If the line is empty, later messages need not wait any
-- more: the instance ends, and housekeeping deletes it. Returns whether a message is READY.
CREATE OR REPLACE FUNCTION @extschema@._inbox_move_line(instance bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    now   timestamptz := clock_timestamp();
    first bigint := @extschema@._inbox_first_in_line(instance);
    ready bigint[];
BEGIN
    IF first IS NULL THEN
        -- Somebody may have asked for its id just now.
        UPDATE @extschema@.sequence_instance i SET state = 'CLOSED', closed_at = now, retain_until = now + interval '1 hour'
        WHERE i.id = instance;
    ELSE
        ready := ARRAY(
            SELECT m.id FROM @extschema@.sequenced_message m
            WHERE m.sequence_instance_id = instance AND m.state = 'WAITING' AND m.position = first);
        PERFORM @extschema@._inbox_mark_ready(instance, ready);
    END IF;
    RETURN @extschema@._inbox_stores(instance, 'READY');
END $$;
