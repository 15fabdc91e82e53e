-- inbox_fail() and inbox_fail_message(), for callers who count attempts and choose the retry delay themselves.
--
-- Both store a message as FAILED in sequenced_message and delete its claim, the unique row that marks its id as seen.
-- The two changes commit together, and the message can then run again.

-- Warns if a message of an arrival sequence is about to be stored without its context. That mistake is easy to make:
-- inbox_receive() returns no instance for a context that has no stored messages. If the caller passes that NULL on to
-- inbox_fail(), the failure is stored like a plain consumer's, and the later messages of its context overtake it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_warn_of_missing_context(type text, key text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    declared @extschema@.sequence_type := @extschema@._inbox_declaration(@extschema@._inbox_sequence_of(type));
BEGIN
    IF declared.ordering IS NOT DISTINCT FROM 'arrival' AND NOT @extschema@._inbox_is_claimed(NULL, type, key) THEN
        RAISE WARNING USING
            MESSAGE = format('message "%s" is stored without a context', @extschema@._inbox_shorten(key)),
            DETAIL = format('No message of sequence "%s" waits for it.', @extschema@._inbox_shorten(declared.name)),
            HINT = format('If it has a context, roll back, and pass inbox_sequence(%L, context_id). '
                'Without the rollback, a second call would store it twice.',
                @extschema@._inbox_shorten(declared.name));
    END IF;
END $$;

-- Records a failure and deletes the claim, so that a resend can claim the message again. Returns false and changes
-- nothing if the message is already processed or skipped, or if another instance has accepted it since. Raises an error
-- if this very transaction has processed it. Expects the instance to be locked, and takes the claim.
CREATE OR REPLACE FUNCTION @extschema@._inbox_fail(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message,
    payload bytea, error text, retry_after interval)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    type   text := message.message_type;
    key    text := message.idempotence_id;
    -- Insert the claim if there is none, only to delete it below. Even a deleted claim makes all other transactions
    -- that want this message wait until this one ends.
    is_new boolean := @extschema@._inbox_insert_claim(declared, type, key, instance.id, 'stored');
    known  @extschema@.sequenced_message := @extschema@._inbox_find_message(type, key, instance.id IS NULL);
    claim  record;
BEGIN
    claim := @extschema@._inbox_delete_claim(declared, type, key, instance.id,
        is_new OR known.state <> 'SKIPPED' AND known.sequence_instance_id = instance.id);
    IF claim.is_deleted THEN
        message.attempts := coalesce(known.attempts, claim.failures, 0) + 1;
        message.last_error := error;
        message.errors := @extschema@._inbox_error_entry(error);
        message.next_attempt_at := clock_timestamp() + retry_after;
        PERFORM @extschema@._inbox_write_failure(declared, instance, message, payload, true, known);
    ELSIF known.id IS NULL AND @extschema@._inbox_is_own_claim(declared, type, key, instance.id) THEN
        PERFORM @extschema@._inbox_raise_processed_here(key);
    END IF;
    RETURN claim.is_deleted;
END $$;

-- Locks, in this order: the sequence instance, the claim, and the message's row in sequenced_message.
CREATE OR REPLACE FUNCTION @extschema@.inbox_fail(
    message_type text, idempotence_id text, sequence_instance_id bigint DEFAULT NULL, error text DEFAULT NULL,
    retry_after interval DEFAULT NULL, payload bytea DEFAULT NULL, message_key bytea DEFAULT NULL,
    headers jsonb DEFAULT NULL, "position" bigint DEFAULT NULL)
RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    message_type   text COLLATE "default" := inbox_fail.message_type;
    idempotence_id text COLLATE "default" := inbox_fail.idempotence_id;
    error          text COLLATE "default" := inbox_fail.error;
    declared       @extschema@.sequence_type;
    instance       @extschema@.sequence_instance;
BEGIN
    PERFORM @extschema@._inbox_check_key('message_type', message_type, 'idempotence_id', idempotence_id);
    PERFORM @extschema@._inbox_check_delay('retry_after', retry_after);
    PERFORM @extschema@._inbox_check_content(payload, message_key, headers);
    -- A call that returns false may write nothing, so COMMIT would not wait for the standby by itself.
    PERFORM @extschema@._inbox_await_standby();
    IF sequence_instance_id IS NULL THEN
        PERFORM @extschema@._inbox_check_consumer(message_type);
        PERFORM @extschema@._inbox_warn_of_missing_context(message_type, idempotence_id);
        -- A READY message, from inbox_put(), already has a committed claim, so the lock of its row decides who has it.
        -- If the row is gone after the wait, another transaction has processed the message.
        IF (@extschema@._inbox_find_message(message_type, idempotence_id, true)).state = 'READY' THEN
            PERFORM FROM @extschema@.sequenced_message m
            WHERE m.message_type = message_type AND m.idempotence_id = idempotence_id
              AND m.sequence_instance_id IS NULL FOR UPDATE;
            IF NOT FOUND THEN
                RETURN false;
            END IF;
        END IF;
    ELSE
        PERFORM @extschema@._inbox_lock_declarations();
        SELECT i.* INTO instance FROM @extschema@.sequence_instance i WHERE i.id = sequence_instance_id;
        declared := @extschema@._inbox_declaration(instance.name);
        PERFORM @extschema@._inbox_check_type(declared.name, message_type);
        IF @extschema@._inbox_uses_lines(declared) THEN
            PERFORM @extschema@._inbox_lock_old_instance(declared, instance.context_id, message_type, idempotence_id);
        END IF;
        instance := @extschema@._inbox_settle(declared, @extschema@._inbox_lock_given_instance(sequence_instance_id));
    END IF;
    RETURN @extschema@._inbox_fail(
        declared, instance,
        @extschema@._inbox_new_message(message_type, idempotence_id, position, message_key, headers), payload, error,
        retry_after);
END $$;
COMMENT ON FUNCTION @extschema@.inbox_fail(text, text, bigint, text, interval, bytea, bytea, jsonb, bigint) IS
    'records a failure and deletes the claim, so that a resend can win; false: the message is processed or skipped';

-- Locks, in this order: the sequence instance, the claim, and the message's row in sequenced_message.
CREATE OR REPLACE FUNCTION @extschema@.inbox_fail_message(
    message_id bigint, error text DEFAULT NULL, retry_after interval DEFAULT NULL)
RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    opened  record := @extschema@._inbox_open_message(message_id);
    message @extschema@.sequenced_message := opened.message;
BEGIN
    PERFORM @extschema@._inbox_check_delay('retry_after', retry_after);
    -- A call that returns false may write nothing, so COMMIT would not wait for the standby by itself.
    PERFORM @extschema@._inbox_await_standby();
    IF message.id IS NULL AND message_id::text = ANY (string_to_array(current_setting('inbox.handed_out', true), ','))
    THEN
        PERFORM @extschema@._inbox_raise_processed_here(message_id::text);
    END IF;
    -- A message that is already FAILED has no claim, so another transaction may have claimed it since.
    -- _inbox_claim_stored() then returns false.
    RETURN message.id IS NOT NULL AND @extschema@._inbox_claim_stored(opened.declared, message)
        AND @extschema@._inbox_fail(
            opened.declared, opened.instance, @extschema@._inbox_without_content(message), NULL,
            error COLLATE "default", retry_after);
END $$;
COMMENT ON FUNCTION @extschema@.inbox_fail_message IS
    'does the same for a message that the inbox stores; false: it is processed or skipped';
