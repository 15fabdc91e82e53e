-- Pausing a consumer. A pause takes no lock, so running handlers finish.

CREATE OR REPLACE FUNCTION @extschema@._inbox_is_paused(name text) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM @extschema@.inbox_paused_consumer p WHERE p.consumer = name);
END $$;

-- Locks only the consumer's row in inbox_paused_consumer. An unknown name is paused too, because its consumer may be
-- about to start.
CREATE OR REPLACE FUNCTION @extschema@.inbox_pause(consumer text) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    consumer text COLLATE "default" := inbox_pause.consumer;
BEGIN
    PERFORM @extschema@._inbox_check_consumer(consumer);
    IF NOT EXISTS (SELECT FROM @extschema@.sequence_type s WHERE s.name = consumer) AND NOT EXISTS (
        SELECT FROM @extschema@.sequenced_message m
        WHERE m.message_type = consumer AND num_nulls(m.sequence_instance_id) = 1)
    THEN
        IF NOT @extschema@._inbox_has_claims(consumer, false) THEN     -- Citus needs a statement of its own for this
            RAISE WARNING USING
                MESSAGE = format('consumer "%s" is not known', @extschema@._inbox_shorten(consumer)),
                DETAIL = 'No sequence, stored message or recent claim has this consumer. It is paused anyway.',
                HINT = 'If the name is wrong, resume it, and pause one from inbox_consumers or sequence_type.';
        END IF;
    END IF;
    INSERT INTO @extschema@.inbox_paused_consumer VALUES (consumer) ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_pause IS
    'inbox_poll() returns nothing and inbox_take() stores new messages until inbox_resume(); false: it was paused';

-- Extends the retention of open instances by the length of the pause. Locks them sorted by context, as a batch does.
CREATE OR REPLACE FUNCTION @extschema@.inbox_resume(consumer text) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    consumer text COLLATE "default" := inbox_resume.consumer;
    now      timestamptz := clock_timestamp();
    since    timestamptz;
BEGIN
    PERFORM @extschema@._inbox_check_consumer(consumer);
    DELETE FROM @extschema@.inbox_paused_consumer p WHERE p.consumer = consumer RETURNING least(p.paused_at, now)
    INTO since;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    UPDATE @extschema@.sequence_instance i
    SET retain_until = (i.retain_until AT TIME ZONE 'UTC' + (now - since)) AT TIME ZONE 'UTC'
    WHERE i.id = ANY (ARRAY(
        SELECT o.id FROM @extschema@.sequence_instance o
        WHERE o.name = consumer AND o.state = 'OPEN' AND o.retain_until < 'infinity'
        ORDER BY o.context_id FOR NO KEY UPDATE));
    RETURN true;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_resume IS 'ends a pause; false: the consumer was not paused';
