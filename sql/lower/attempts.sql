-- Attempt counting and backoff for consumers that use inbox_claim(), inbox_receive() or inbox_next(). With those
-- functions, a resend of a failed message runs at once, so the message can fail again before its retry is due. They
-- need a function of their own, because inbox_record_failure() would ignore such a failure.

-- Locks, in this order: the sequence instance, the claim, and the message's row in sequenced_message.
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
        -- If the failed transaction had created the instance, its rollback has removed it. This creates it again.
        sequence_instance_id := @extschema@.inbox_sequence(consumer, context);
    ELSE
        -- For a plain consumer, inbox_fail() cannot see whether another transaction has processed the message since,
        -- and would delete that transaction's claim. So check first that the message is unprocessed: either it is still
        -- stored as READY, from inbox_put(), or this transaction can claim it.
        PERFORM FROM @extschema@.sequenced_message m WHERE m.id = known.id AND (m.state = 'READY') IS TRUE FOR UPDATE;
        IF NOT FOUND AND NOT @extschema@.inbox_claim(consumer, id) THEN
            RETURN;
        END IF;
    END IF;

    delay := @extschema@._inbox_backoff(coalesce(known.attempts - known.forgiven_attempts, 0), max_attempts, backoff);
    IF @extschema@.inbox_fail(name, id, sequence_instance_id, error, delay, payload, message_key, headers, position)
    THEN
        result := CASE WHEN delay IS NULL THEN 'dead_letter' ELSE 'retry' END;
        -- Restore two facts that the calls above lose. inbox_claim() has deleted the row of the earlier failure, and
        -- has kept its attempts, but not its forgiven_attempts. And inbox_fail() takes a NULL payload to be left out,
        -- whereas here it is a tombstone.
        UPDATE @extschema@.sequenced_message m
        SET forgiven_attempts = greatest(m.forgiven_attempts, known.forgiven_attempts), is_tombstone = m.payload IS NULL
        WHERE m.message_type = name AND m.idempotence_id = id AND (m.sequence_instance_id IS NULL) = (context IS NULL)
          AND (m.forgiven_attempts < known.forgiven_attempts OR m.payload IS NULL);
    END IF;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_fail_attempt IS
    'inbox_fail() with the attempt budget and backoff of inbox_record_failure(); the result is retry, dead_letter or '
    'ignored';
