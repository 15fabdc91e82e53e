-- Recording failures: retries with backoff, and dead letters.

CREATE OR REPLACE FUNCTION @extschema@._inbox_check_retry_policy(max_attempts integer, backoff interval) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM @extschema@._inbox_check_count('max_attempts', max_attempts);
    PERFORM @extschema@._inbox_check_text('backoff', backoff::text, 1000);
    PERFORM @extschema@._inbox_check_delay('backoff', backoff);
END $$;

-- Returns when a message with this many earlier failures is retried, or NULL if it becomes a dead letter. The jitter
-- keeps messages that have failed together from being retried together. It only adds time, because a caller may need
-- the whole backoff.
CREATE OR REPLACE FUNCTION @extschema@._inbox_backoff(failures integer, max_attempts integer, backoff interval)
RETURNS interval
LANGUAGE sql RETURN CASE WHEN failures + 1 < max_attempts THEN
    make_interval(secs => greatest(
        extract(epoch FROM backoff),
        least(extract(epoch FROM backoff) * 2 ^ least(failures, 40) * (1 + random() / 4), 3600)))
END;

-- Records the failure of a message that the caller has claimed. A conflict with another transaction is not the fault of
-- the message.
CREATE OR REPLACE FUNCTION @extschema@._inbox_fail_claimed(
    home @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message,
    payload bytea,
    error text, max_attempts integer, backoff interval, is_conflict boolean)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    known @extschema@.sequenced_message := @extschema@._inbox_find_message(
        message.message_type, message.idempotence_id, instance.id IS NULL);
    delay interval := CASE
        WHEN is_conflict THEN least(backoff, '100 ms') * random()
        ELSE @extschema@._inbox_backoff(coalesce(known.attempts - known.forgiven_attempts, 0), max_attempts, backoff)
    END;
BEGIN
    PERFORM @extschema@._inbox_forget_claim(home, message.message_type, message.idempotence_id);
    PERFORM @extschema@._inbox_write_failure(
        home, instance, message, payload, known, error, delay,
        coalesce(known.attempts, 0) + (NOT is_conflict)::integer);
    RETURN CASE WHEN delay IS NULL THEN 'dead_letter' ELSE 'retry' END;
END $$;

-- Stores an invalid message as a dead letter. With a usable key it keeps its place in its context. Otherwise it becomes
-- a plain message, which holds nothing back, if need be with a substitute id.
CREATE OR REPLACE FUNCTION @extschema@._inbox_keep_invalid(
    declared @extschema@.sequence_type, consumer text, context text, message @extschema@.sequenced_message,
    payload bytea,
    claim_names text[], has_key boolean, problem text)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    home     @extschema@.sequence_type;
    instance @extschema@.sequence_instance;
BEGIN
    -- It may be invalid because it is too large. pg_dump still has to be able to read it.
    PERFORM @extschema@._inbox_check_limit('an invalid message', coalesce(octet_length(payload), 0)::bigint
        + coalesce(octet_length(message.message_key), 0) + coalesce(octet_length(message.headers::text), 0), 268435456,
        'bytes');
    message.invalid := jsonb_build_object(
        'consumer', consumer, 'id', message.idempotence_id, 'context', context, 'position', message.position);
    IF consumer = ANY (claim_names) AND @extschema@._inbox_is_valid_key(consumer, message.idempotence_id)
        AND NOT @extschema@._inbox_is_valid_key(consumer, context)
    THEN
        message.message_type := consumer;
        claim_names := consumer || array_remove(claim_names, consumer);
    ELSIF NOT has_key THEN
        message.idempotence_id := @extschema@._inbox_substitute_id(context, message, payload);
        message.message_type := consumer;
        claim_names := ARRAY[consumer];
    ELSIF context IS NOT NULL THEN
        home := declared;
        instance := @extschema@._inbox_settle(declared, @extschema@._inbox_lock_context(declared, context));
        message.position := CASE WHEN message.position BETWEEN 1 AND 9223372036854775806 THEN message.position END;
    END IF;
    IF @extschema@._inbox_claim_delivery(home, instance.id, consumer, claim_names, message.idempotence_id) THEN
        RETURN @extschema@._inbox_fail_claimed(home, instance, message, payload, problem, 1, '0', false);
    END IF;
    RETURN 'ignored';
END $$;

-- It takes the steps of inbox_take(), so only a message that could run now can fail. One that has to wait is stored.
CREATE OR REPLACE FUNCTION @extschema@.inbox_record_failure(
    consumer text, id text, context text DEFAULT NULL, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    error text DEFAULT NULL,
    type text DEFAULT NULL, "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    payload_text text DEFAULT @extschema@._inbox_no_payload_text(),
    max_attempts integer DEFAULT 10, backoff interval DEFAULT '10 seconds', sqlstate text DEFAULT NULL)
RETURNS text
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    declared    @extschema@.sequence_type := @extschema@._inbox_consumer_declaration(consumer);
    bytes       bytea := @extschema@._inbox_payload(payload, payload_text);
    message     @extschema@.sequenced_message := @extschema@._inbox_delivery(
        declared, consumer, id, context, bytes, type, position, message_key, headers);
    screened    record := @extschema@._inbox_screen(declared, consumer, context, message, bytes, 'fail');
    is_conflict boolean := coalesce(sqlstate IN ('40001', '40P01', '55P03'), false);
    turn        record;
    decision    text;
    stored      @extschema@.sequenced_message;
BEGIN
    PERFORM @extschema@._inbox_check_retry_policy(max_attempts, backoff);
    IF screened.stored IS NOT NULL THEN
        turn := @extschema@._inbox_claim_in_turn(screened.stored, context);
        IF turn.is_claimed THEN
            stored := @extschema@._inbox_without_content(turn.message);
            IF (turn.message).payload IS NULL AND NOT (turn.message).is_tombstone THEN     -- it was stored without one
                stored.is_tombstone := message.is_tombstone;
            ELSE
                bytes := NULL;
            END IF;
            RETURN @extschema@._inbox_fail_claimed(
                turn.declared, turn.instance, stored, bytes, error, max_attempts, backoff, is_conflict);
        END IF;
    ELSIF screened.is_new AND screened.problem IS NULL AND context IS NULL THEN
        IF @extschema@._inbox_claim_delivery(NULL, NULL, consumer, screened.claim_names, id) THEN
            RETURN @extschema@._inbox_fail_claimed(
                NULL, NULL, message, bytes, error, max_attempts, backoff, is_conflict);
        END IF;
    ELSIF screened.is_new AND screened.problem IS NULL THEN
        decision := @extschema@._inbox_admit_delivery(declared, context, message, bytes, screened.claim_names, 'fail');
        IF decision = 'process' THEN
            RETURN @extschema@._inbox_fail_claimed(
                declared, @extschema@._inbox_lock_context(declared, context), message, bytes, error, max_attempts,
                backoff, is_conflict);
        ELSIF decision = 'duplicate' THEN     -- if a different message has just won its id, it is invalid now
            screened := @extschema@._inbox_screen(declared, consumer, context, message, bytes, 'fail');
        END IF;
    END IF;
    IF screened.is_new AND screened.problem IS NOT NULL THEN
        RETURN @extschema@._inbox_keep_invalid(
            declared, consumer, context, message, bytes, screened.claim_names, screened.has_key, screened.problem);
    END IF;
    -- If inbox_take() was not rolled back, 'ignored' could lose the message.
    IF @extschema@._inbox_is_guarded() AND @extschema@._inbox_stored_copy(consumer, screened.claim_names, id) IS NULL
        AND screened.stored IS NULL
    THEN
        PERFORM @extschema@._inbox_raise_processed_here(id);
    END IF;
    RETURN 'ignored';
END $$;
COMMENT ON FUNCTION @extschema@.inbox_record_failure(
    text, text, text, bytea, text, text, bigint, bytea, jsonb, text, integer, interval, text) IS
    'stores a message whose transaction has failed: retry, dead_letter, or ignored if it is processed or could not '
    'run now';
