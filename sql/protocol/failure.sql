-- inbox_record_failure() and inbox_postpone(): retries with backoff, and dead letters.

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

-- Stores a message for a later attempt, and deletes its claim. Expects that claim, and the instance to be locked.
--
--     cause          uses an attempt                                         next attempt
--     failure        yes                                                     after the backoff
--     crash          yes, and the message stays alone                        after the backoff
--     conflict       from the sixth in a row: it is not the message's fault  until then, within 100 ms
--     postponement   no                                                      after exactly "backoff"
CREATE OR REPLACE FUNCTION @extschema@._inbox_fail_claimed(
    home @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message,
    payload bytea, cause text, error text, max_attempts integer, backoff interval)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    known  @extschema@.sequenced_message := @extschema@._inbox_find_message(
        message.message_type, message.idempotence_id, instance.id IS NULL);
    counts boolean := cause IN ('failure', 'crash') OR cause = 'conflict' AND coalesce(known.conflicts, 0) >= 5;
BEGIN
    message.attempts := coalesce(known.attempts, 0) + counts::integer;
    message.conflicts := CASE cause WHEN 'conflict' THEN coalesce(known.conflicts, 0) + 1 ELSE 0 END;
    message.leased_alone := cause = 'crash';
    message.last_error := error;
    message.errors := CASE WHEN cause <> 'postponement' THEN @extschema@._inbox_error_entry(error) END;
    message.next_attempt_at := clock_timestamp() + CASE
        WHEN counts THEN @extschema@._inbox_backoff(
            coalesce(known.attempts - known.forgiven_attempts, 0), max_attempts, backoff)
        WHEN cause = 'conflict' THEN least(backoff, '100 ms') * random()
        ELSE backoff
    END;
    PERFORM @extschema@._inbox_forget_claim(home, message.message_type, message.idempotence_id);
    PERFORM @extschema@._inbox_write_failure(home, instance, message, payload, known);
    RETURN CASE WHEN message.next_attempt_at IS NULL THEN 'dead_letter' ELSE 'retry' END;
END $$;

-- Stores an invalid message as a dead letter. With a usable key it keeps its place in its context. Otherwise it becomes
-- a plain message, which holds nothing back, if need be with a substitute id. Locks the instance, then the claim and
-- the record.
CREATE OR REPLACE FUNCTION @extschema@._inbox_keep_invalid(
    declared @extschema@.sequence_type, consumer text, context text, message @extschema@.sequenced_message,
    payload bytea, claim_names text[], has_key boolean, problem text)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    home     @extschema@.sequence_type;
    instance @extschema@.sequence_instance;
BEGIN
    -- It may be invalid because it is too large. pg_dump still has to be able to read it.
    PERFORM @extschema@._inbox_check_limit(
        'an invalid message', @extschema@._inbox_size(payload, message.message_key, message.headers), 268435456,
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
        message.position := CASE WHEN @extschema@._inbox_is_position(message.position) THEN message.position END;
    END IF;
    IF (@extschema@._inbox_claim_delivery(
        home, instance.id, consumer, claim_names, message.idempotence_id, false)).is_claimed
    THEN
        RETURN @extschema@._inbox_fail_claimed(home, instance, message, payload, 'failure', problem, 1, '0');
    END IF;
    RETURN 'ignored';
END $$;

-- It takes the steps of inbox_take(), with its locks, so only a message that could run now can fail. One that has to
-- wait is stored. For the last four arguments, see _inbox_fail_claimed().
CREATE OR REPLACE FUNCTION @extschema@._inbox_fail_delivery(
    consumer text, id text, context text, payload bytea, type text, place bigint, message_key bytea, headers jsonb,
    payload_text text, cause text, error text, max_attempts integer, backoff interval)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    declared @extschema@.sequence_type := @extschema@._inbox_consumer_declaration(consumer);
    bytes    bytea := @extschema@._inbox_payload(payload, payload_text);
    message  @extschema@.sequenced_message := @extschema@._inbox_delivery(
        declared, consumer, id, context, CASE
            WHEN @extschema@._inbox_has_payload(payload, payload_text) THEN bytes IS NULL
        END,
        type, place, message_key, headers);
    facts    record := @extschema@._inbox_survey(consumer, message.message_type, id);
    screened record := @extschema@._inbox_screen(
        declared, consumer, context, message, bytes, 'fail', facts.has_former, facts.owner, facts.is_stored);
    turn     record;
    decision text;
    stored   @extschema@.sequenced_message;
BEGIN
    IF screened.stored IS NOT NULL THEN
        turn := @extschema@._inbox_claim_in_turn(screened.stored, context);
        stored := turn.message;
        IF NOT turn.is_claimed THEN
            RETURN 'ignored';
        ELSIF cause = 'postponement' AND backoff = '0' AND stored.state = 'READY' THEN
            PERFORM @extschema@._inbox_end_lease(stored.sequence_instance_id, stored.id);
            RETURN 'retry';
        ELSIF stored.payload IS NULL AND NOT stored.is_tombstone THEN     -- it was stored without one
            stored.is_tombstone := message.is_tombstone;
        ELSE
            stored := @extschema@._inbox_without_content(stored);
            bytes := NULL;
        END IF;
        RETURN @extschema@._inbox_fail_claimed(
            turn.declared, turn.instance, stored, bytes, cause, error, max_attempts, backoff);
    ELSIF screened.is_new AND screened.problem IS NULL AND context IS NULL THEN
        IF (@extschema@._inbox_claim_delivery(
            NULL, NULL, consumer, screened.claim_names, id, facts.is_stored)).is_claimed
        THEN
            RETURN @extschema@._inbox_fail_claimed(NULL, NULL, message, bytes, cause, error, max_attempts, backoff);
        END IF;
    ELSIF screened.is_new AND screened.problem IS NULL THEN
        decision := @extschema@._inbox_admit_delivery(
            declared, context, message, bytes, screened.claim_names, facts.is_stored, 'fail');
        IF decision = 'process' THEN
            RETURN @extschema@._inbox_fail_claimed(
                declared, @extschema@._inbox_lock_context(declared, context), message, bytes, cause, error,
                max_attempts, backoff);
        ELSIF decision = 'duplicate' THEN     -- if a different message has just won its id, it is invalid now
            screened := @extschema@._inbox_screen(
                declared, consumer, context, message, bytes, 'fail', true, facts.owner, true);
        END IF;
    END IF;
    IF screened.is_new AND screened.problem IS NOT NULL THEN
        RETURN @extschema@._inbox_keep_invalid(
            declared, consumer, context, message, bytes, screened.claim_names, screened.has_key, screened.problem);
    END IF;
    -- If inbox_take() was not rolled back, 'ignored' could lose the message.
    IF @extschema@._inbox_is_guarded()
        AND (@extschema@._inbox_stored_copy(consumer, screened.claim_names, id, true)).stored IS NULL
    THEN
        PERFORM @extschema@._inbox_raise_processed_here(id);
    END IF;
    RETURN 'ignored';
END $$;

CREATE OR REPLACE FUNCTION @extschema@.inbox_record_failure(
    consumer text, id text, context text DEFAULT NULL, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    error text DEFAULT NULL, type text DEFAULT NULL, "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL,
    headers jsonb DEFAULT NULL, payload_text text DEFAULT @extschema@._inbox_no_payload_text(),
    max_attempts integer DEFAULT 10, backoff interval DEFAULT '10 seconds', sqlstate text DEFAULT NULL)
RETURNS text
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    PERFORM @extschema@._inbox_check_retry_policy(max_attempts, backoff);
    RETURN @extschema@._inbox_fail_delivery(
        consumer COLLATE "default", id, context, payload, type, position, message_key, headers, payload_text,
        CASE WHEN sqlstate COLLATE "default" IN ('40001', '40P01', '55P03') THEN 'conflict' ELSE 'failure' END,
        error, max_attempts, backoff);
END $$;
COMMENT ON FUNCTION @extschema@.inbox_record_failure(
    text, text, text, bytea, text, text, bigint, bytea, jsonb, text, integer, interval, text) IS
    'stores a message whose transaction has failed: retry, dead_letter, or ignored if it is processed or could not '
    'run now';

CREATE OR REPLACE FUNCTION @extschema@.inbox_postpone(
    consumer text, id text, context text DEFAULT NULL, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    delay interval DEFAULT NULL, type text DEFAULT NULL, "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL,
    headers jsonb DEFAULT NULL, payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS text
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    PERFORM @extschema@._inbox_check_text('delay', delay::text, 1000);
    PERFORM @extschema@._inbox_check_delay('delay', delay);
    RETURN @extschema@._inbox_fail_delivery(
        consumer COLLATE "default", id, context, payload, type, position, message_key, headers, payload_text,
        'postponement', NULL, NULL, delay);
END $$;
COMMENT ON FUNCTION @extschema@.inbox_postpone(text, text, text, bytea, interval, text, bigint, bytea, jsonb, text) IS
    'like inbox_record_failure(), but the message is due after exactly the delay, and uses no attempt';
