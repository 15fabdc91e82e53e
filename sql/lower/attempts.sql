-- Attempt counting and backoff for consumers of inbox_claim(), inbox_receive() and inbox_next(). For them a resend
-- wins, so a message can fail before it is due, which inbox_record_failure() would ignore.

-- Locks the instance, then the claim and the record.
CREATE OR REPLACE FUNCTION @extschema@.inbox_fail_attempt(
    consumer text, id text, context text, payload bytea, error text,
    type text DEFAULT NULL, "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    max_attempts integer DEFAULT 10, backoff interval DEFAULT '10 seconds',
    OUT result text, OUT sequence_instance_id bigint)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    consumer text COLLATE "default" := inbox_fail_attempt.consumer;
    id       text COLLATE "default" := inbox_fail_attempt.id;
    context  text COLLATE "default" := inbox_fail_attempt.context;
    error    text COLLATE "default" := inbox_fail_attempt.error;
    type     text COLLATE "default" := inbox_fail_attempt.type;
    name     text COLLATE "default" := CASE WHEN context IS NULL THEN consumer ELSE coalesce(type, consumer) END;
    known    @extschema@.sequenced_message := @extschema@._inbox_find_message(name, id, context IS NULL);
    delay    interval;
BEGIN
    PERFORM @extschema@._inbox_check_retry_policy(max_attempts, backoff);
    result := 'ignored';
    IF context IS NOT NULL THEN
        -- The instance may have been rolled back with the message that created it.
        sequence_instance_id := @extschema@.inbox_sequence(consumer, context);
    ELSE
        -- inbox_fail() cannot see whether the owner of a plain claim has succeeded. The message is unprocessed if
        -- inbox_put() has stored it and it is still there, or if this transaction can claim it.
        PERFORM FROM @extschema@.sequenced_message m WHERE m.id = known.id AND (m.state = 'READY') IS TRUE FOR UPDATE;
        IF NOT FOUND AND NOT @extschema@.inbox_claim(consumer, id) THEN
            RETURN;
        END IF;
    END IF;

    delay := @extschema@._inbox_backoff(coalesce(known.attempts - known.forgiven_attempts, 0), max_attempts, backoff);
    IF @extschema@.inbox_fail(name, id, sequence_instance_id, error, delay, payload, message_key, headers, position)
    THEN
        result := CASE WHEN delay IS NULL THEN 'dead_letter' ELSE 'retry' END;
        -- A plain claim deletes the record and remembers only its attempts. And for inbox_fail(), NULL means that the
        -- payload is left out.
        UPDATE @extschema@.sequenced_message m
        SET forgiven_attempts = greatest(m.forgiven_attempts, known.forgiven_attempts), is_tombstone = m.payload IS NULL
        WHERE m.message_type = name AND m.idempotence_id = id AND (m.sequence_instance_id IS NULL) = (context IS NULL)
          AND (m.forgiven_attempts < known.forgiven_attempts OR m.payload IS NULL);
    END IF;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_fail_attempt IS
    'inbox_fail() with the attempt budget and backoff of inbox_record_failure(); the result is retry, dead_letter or '
    'ignored';
