-- Ordering by position.

-- If processed_ahead contains a position, returns the last one of its run. The list has the first position of each run, and then the
-- last one with a minus sign: {3,-5,8,-8} stands for 3, 4, 5 and 8.
CREATE OR REPLACE FUNCTION @extschema@._inbox_end_of_run(processed_ahead bigint[], place bigint) RETURNS bigint
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN (
        SELECT max(r.last)
        FROM generate_subscripts(processed_ahead, 1) AS n
        CROSS JOIN LATERAL (SELECT greatest(processed_ahead[n], -processed_ahead[n + 1]) AS last) AS r
        WHERE place BETWEEN processed_ahead[n] AND r.last);
END $$;

-- Position ordering: returns why a message cannot have its position, or NULL if it can.
CREATE OR REPLACE FUNCTION @extschema@._inbox_position_conflict(instance @extschema@.sequence_instance, type text, key text, place bigint)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    now    timestamptz := clock_timestamp();
    holder @extschema@.sequenced_message;
BEGIN
    IF EXISTS (SELECT FROM @extschema@.sequence_type s WHERE s.name = instance.name AND s.recording_until > now) THEN
        RETURN NULL;
    END IF;

    SELECT m.* INTO holder
    FROM @extschema@.sequenced_message m
    WHERE m.sequence_instance_id = instance.id AND m.state IN ('WAITING', 'READY', 'FAILED', 'SKIPPED')
      AND m.position = place AND NOT m.rejected     -- with all states, the index finds the position
    ORDER BY m.message_type = type AND m.idempotence_id = key DESC
    LIMIT 1;
    IF holder.message_type = type AND holder.idempotence_id = key THEN
        RETURN NULL;
    ELSIF holder.id IS NOT NULL OR @extschema@._inbox_end_of_run(instance.processed_ahead, place) IS NOT NULL THEN
        RETURN format('position %s is taken by another message', place);
    ELSIF place < instance.next_position THEN
        RETURN format('position %s has already passed, the next is %s', place, instance.next_position);
    END IF;
    RETURN NULL;
END $$;

-- Position ordering: moves next_position past the position that was just processed, and past all finished positions
-- that follow it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_advance(instance @extschema@.sequence_instance, processed bigint)
RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    now      timestamptz := clock_timestamp();
    declared @extschema@.sequence_type;
    next     bigint := instance.next_position;
    ahead    bigint[] := instance.processed_ahead;
    last     bigint;
BEGIN
    SELECT s.* INTO declared FROM @extschema@.sequence_type s WHERE s.name = instance.name;
    IF declared.recording_until > now THEN
        -- While a sequence is only recorded, its positions may start anywhere, and no message waits.
        SELECT greatest(next, processed, max(m.position)) INTO next
        FROM @extschema@.sequenced_message m
        WHERE m.sequence_instance_id = instance.id AND m.state = 'WAITING';
    END IF;

    IF 1 - processed = ANY (ahead) THEN
        ahead := array_replace(ahead, 1 - processed, -processed);     -- the run before it gets longer
    ELSIF processed >= next THEN
        ahead := ahead || ARRAY[processed, -processed];
    END IF;
    LOOP
        last := @extschema@._inbox_end_of_run(ahead, next);
        IF last IS NOT NULL THEN
            next := last;
        ELSE
            EXIT WHEN NOT EXISTS (
                SELECT FROM @extschema@.sequenced_message m
                WHERE m.sequence_instance_id = instance.id AND m.state = 'SKIPPED' AND m.position = next)
                AND (declared.on_failure = 'block' OR NOT EXISTS (
                    SELECT FROM @extschema@.sequenced_message m
                    WHERE m.sequence_instance_id = instance.id AND m.state = 'FAILED' AND m.position = next
                      AND m.next_attempt_at IS NULL AND NOT m.rejected));
        END IF;
        EXIT WHEN next = 9223372036854775807;
        next := next + 1;
    END LOOP;

    ahead := ARRAY(SELECT place FROM unnest(ahead) AS place WHERE abs(place) > next);
    UPDATE @extschema@.sequence_instance i SET next_position = next, processed_ahead = ahead
    WHERE i.id = instance.id
    RETURNING i.* INTO instance;
    RETURN instance;
END $$;

-- Position ordering: raises an error unless the position is valid. The highest bigint is not, because next_position must be
-- able to pass each position.
CREATE OR REPLACE FUNCTION @extschema@._inbox_check_position(sequence text, place bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF place IS NULL THEN
        RAISE null_value_not_allowed USING
            MESSAGE = 'position must not be null',
            DETAIL = format('Sequence "%s" is ordered by position.', sequence),
            HINT = 'Pass 1, 2, 3 ... for the messages of a sequence instance.';
    ELSIF place < 1 THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('position must be at least 1: %s', place),
            format('Sequence "%s" is ordered by position.', sequence),
            'Pass 1, 2, 3 ... for the messages of a sequence instance.');
    ELSIF place > 9223372036854775806 THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('position must be at most 9223372036854775806: %s', place),
            format('Sequence "%s" is ordered by position.', sequence),
            'Pass 1, 2, 3 ... for the messages of a sequence instance.');
    END IF;
END $$;
