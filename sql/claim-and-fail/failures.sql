-- inbox_fail() and inbox_fail_message(), for callers who count attempts and choose the retry delay themselves.
--
-- Both store a message as FAILED in sequenced_message and delete its claim, the unique row that marks its id as seen.
-- The two changes commit together, and the message can then run again.
--
-- A claim does not show whether its message has succeeded, so a failure must not delete just any claim:
--
--     the claim                                            a plain consumer   with an instance
--     --------------------------------------------------   ----------------   ----------------------------
--     is this transaction's, or a stored message's         is deleted         is deleted
--     was committed before the call                        raises 55000       is deleted, by inbox_fail()
--     is of a transaction that this one has waited for     raises 55000       stays, and the call is false
--     has just taken over from another delivery            raises 55000       raises 55000, in inbox_fail()
--
-- A service that buffers messages itself commits their claims with an instance, and records their failures later.
-- claims/store_takeovers.sql explains the last row.

-- Whether a message that is failed without an instance needs one. That mistake is easy to make: the argument is
-- optional, and inbox_receive() returns no instance for an arrival context without stored messages. A message that
-- really has no context has a plain claim, or is stored without an instance. Locks inbox_claim_ring against rotation.
CREATE OR REPLACE FUNCTION @extschema@._inbox_needs_instance(type text, key text) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    names text[];
BEGIN
    IF @extschema@._inbox_has_own_claim(key, type) THEN
        RETURN false;
    END IF;
    names := @extschema@._inbox_stream_names(type);
    PERFORM FROM unnest(names) AS n (name), @extschema@._inbox_type_of(n.name) AS t (stored)
    WHERE @extschema@._inbox_sequence_of(t.stored) IS NOT NULL
       OR @extschema@._inbox_claiming_instance(t.stored, key) IS NOT NULL;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    RETURN @extschema@._inbox_has_own_claim(key, VARIADIC names)
        OR NOT @extschema@._inbox_is_claimed(NULL, type, key)
            AND (@extschema@._inbox_find_message(type, key, true)).id IS NULL;
END $$;

-- Raises the error for a failure that names an instance, although this transaction has claimed the message in another
-- one, or in none. That claim would stay, so a resend would be dropped.
CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_claimed_elsewhere(key text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    RAISE object_not_in_prerequisite_state USING
        MESSAGE = format('this transaction has not claimed message "%s" with this sequence_instance_id',
            @extschema@._inbox_shorten(key)),
        DETAIL = 'It has claimed it with another instance or with none, and that claim would stay.',
        HINT = 'Pass the same instance, or context, as for the claim.';
END $$;

-- Whether this transaction has claimed a message without an instance, or in another sequence that has its type. `type`
-- is the stored type in `sequence`. Takes the gate.
CREATE OR REPLACE FUNCTION @extschema@._inbox_has_claimed_elsewhere(sequence text, type text, key text) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    bare  text := @extschema@._inbox_bare_type(type, sequence);
    names text[] := ARRAY[bare];
BEGIN
    IF @extschema@._inbox_has_claimed() THEN
        names := names || array_remove(@extschema@._inbox_stream_names(bare), @extschema@._inbox_stream_name(type));
    END IF;
    RETURN @extschema@._inbox_has_own_claim(key, VARIADIC names);
END $$;

-- Whether a failure may delete the claim of a message that has no record; see the table above. Raises an error if false
-- would hide a mistake of the caller. Expects the instance to be locked, and the claim not to be in flight.
--
--     earlier_claim   the _inbox_claim_time() of a committed claim that may be deleted, or NULL
CREATE OR REPLACE FUNCTION @extschema@._inbox_may_give_back(
    type text, key text, instance bigint, earlier_claim timestamptz)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    claim record := @extschema@._inbox_read_claim(
        CASE WHEN instance IS NULL THEN type ELSE @extschema@._inbox_stream_name(type) END, key);
BEGIN
    -- Only inbox_claim() gives the claim of a stream an instance. Without one, the message counts as processed.
    IF claim.is_own AND (claim.is_processed OR instance IS NOT NULL AND claim.instance IS NULL) THEN
        PERFORM @extschema@._inbox_raise_processed_here(key);
    ELSIF claim.is_own AND claim.instance <> instance THEN
        PERFORM @extschema@._inbox_raise_claimed_elsewhere(key);
    ELSIF NOT claim.is_own AND claim.made_at = earlier_claim AND @extschema@._inbox_has_just_taken_over(type, key) THEN
        PERFORM @extschema@._inbox_raise_taken_over(key);
    ELSIF instance IS NULL AND (claim.is_own OR claim.is_processed) IS NOT TRUE THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = format('another transaction has committed the claim of message "%s"',
                @extschema@._inbox_shorten(key)),
            DETAIL = 'If it has processed the message, a resend would repeat its work.',
            HINT = 'Call inbox_claim() in this transaction, and inbox_fail() only if that returns true. '
                'To let a finished message run again, call inbox_release().';
    END IF;
    RETURN (claim.is_own OR claim.made_at = earlier_claim) IS TRUE;
END $$;

-- Waits for the other deliveries of a message, and returns whether its failure may be recorded. If so, nobody else
-- can claim it until this transaction ends. Expects the instance to be locked, and takes the claim or locks the record.
CREATE OR REPLACE FUNCTION @extschema@._inbox_hold_for_failure(
    declared @extschema@.sequence_type, type text, key text, instance bigint, earlier_claim timestamptz)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    known @extschema@.sequenced_message;
BEGIN
    -- Even after _inbox_fail() has deleted this claim, all other transactions that want the message wait for it.
    IF @extschema@._inbox_insert_claim(declared, type, key, instance, 'claimed') THEN
        RETURN true;
    END IF;
    known := @extschema@._inbox_find_message(type, key, instance IS NULL);
    IF known.id IS NULL OR known.state = 'FAILED' THEN
        RETURN @extschema@._inbox_may_give_back(type, key, instance, earlier_claim);
    END IF;
    RETURN known.sequence_instance_id IS NOT DISTINCT FROM instance
        AND @extschema@._inbox_claim_stored(declared, known);
END $$;

-- Records a failure and deletes the claim, so that a resend can claim the message again. Returns false and changes
-- nothing if the claim says that the message is processed, or belongs to another instance. Expects the instance to be
-- locked, and the caller to hold the claim.
CREATE OR REPLACE FUNCTION @extschema@._inbox_fail(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message,
    payload bytea, error text, retry_after interval)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    type   text := message.message_type;
    key    text := message.idempotence_id;
    -- A claim in the ring can expire while its message is stored.
    is_new boolean := @extschema@._inbox_insert_claim(declared, type, key, instance.id, 'stored');
    known  @extschema@.sequenced_message := @extschema@._inbox_find_message(type, key, instance.id IS NULL);
    claim  record;
BEGIN
    IF known.sequence_instance_id <> instance.id THEN
        PERFORM @extschema@._inbox_check_same_sequence(type, instance.id, known.sequence_instance_id);
    END IF;
    claim := @extschema@._inbox_delete_claim(declared, type, key, instance.id,
        is_new OR known.state <> 'SKIPPED' AND known.sequence_instance_id = instance.id);
    IF claim.is_deleted THEN
        message.attempts := coalesce(known.attempts, claim.failures, 0) + 1;
        message.is_tombstone := message.is_tombstone AND known.payload IS NULL;     -- a stored payload stays
        message.last_error := error;
        message.errors := @extschema@._inbox_error_entry(error);
        message.next_attempt_at := clock_timestamp() + retry_after;
        PERFORM @extschema@._inbox_write_failure(declared, instance, message, payload, true, known);
    END IF;
    RETURN claim.is_deleted;
END $$;

-- Records the failure of a message without an instance, if it may. Locks the claim, and the record.
CREATE OR REPLACE FUNCTION @extschema@._inbox_fail_plain(
    message @extschema@.sequenced_message, payload bytea, error text, retry_after interval)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    type text := message.message_type;
    key  text := message.idempotence_id;
BEGIN
    -- A READY message, from inbox_put(), already has a committed claim, so the lock of its row decides who has it. If
    -- the row is gone after the wait, another transaction has processed the message.
    IF (@extschema@._inbox_find_message(type, key, true)).state = 'READY' THEN
        PERFORM FROM @extschema@.sequenced_message m
        WHERE m.message_type = type AND m.idempotence_id = key AND m.sequence_instance_id IS NULL FOR UPDATE;
        IF NOT FOUND THEN
            RETURN false;
        END IF;
    END IF;
    RETURN @extschema@._inbox_hold_for_failure(NULL, type, key, NULL, NULL)
        AND @extschema@._inbox_fail(NULL, NULL, message, payload, error, retry_after);
END $$;

-- Records a failure in the instance with the id `line`, if it may. _inbox_may_give_back() explains earlier_claim. Locks
-- the declarations, the instance, the claim and the record.
CREATE OR REPLACE FUNCTION @extschema@._inbox_fail_in_instance(
    line bigint, message @extschema@.sequenced_message, payload bytea, error text, retry_after interval,
    earlier_claim timestamptz)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    key      text := message.idempotence_id;
    type     text;
    declared @extschema@.sequence_type;
    instance @extschema@.sequence_instance;
BEGIN
    PERFORM @extschema@._inbox_lock_declarations();
    SELECT i.* INTO instance FROM @extschema@.sequence_instance i WHERE i.id = line;
    declared := @extschema@._inbox_declaration(instance.name);
    type := @extschema@._inbox_checked_type(declared, message.message_type);
    message := @extschema@._inbox_with_type(declared, message, type);
    PERFORM @extschema@._inbox_check_type(declared.name, type);
    IF @extschema@._inbox_uses_lines(declared) THEN
        PERFORM @extschema@._inbox_lock_old_instance(declared, instance.context_id, type, key);
    END IF;
    instance := @extschema@._inbox_settle(declared, @extschema@._inbox_lock_given_instance(line));
    IF @extschema@._inbox_claim_time(type, key) IS NULL AND @extschema@._inbox_storing_instance(type, key) IS NULL
        AND @extschema@._inbox_has_claimed_elsewhere(declared.name, type, key)
    THEN
        PERFORM @extschema@._inbox_raise_claimed_elsewhere(key);
    END IF;
    IF NOT @extschema@._inbox_hold_for_failure(declared, type, key, line, earlier_claim) THEN
        RETURN false;
    END IF;
    PERFORM @extschema@._inbox_await_record(type, key, line);     -- _inbox_fail() refuses that of another sequence
    RETURN @extschema@._inbox_fail(declared, instance, message, payload, error, retry_after);
END $$;

-- Checks the arguments of a failure, and returns its unstored row. A call that records nothing may write nothing, so
-- this also makes COMMIT wait for the standby.
CREATE OR REPLACE FUNCTION @extschema@._inbox_new_failure(
    type text, key text, is_plain boolean, place bigint, payload bytea, message_key bytea, headers jsonb)
RETURNS @extschema@.sequenced_message
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM @extschema@._inbox_check_key('message_type', type, 'idempotence_id', key);
    PERFORM @extschema@._inbox_check_content(payload, message_key, headers);
    IF is_plain THEN
        PERFORM @extschema@._inbox_check_consumer(type);
    END IF;
    PERFORM @extschema@._inbox_await_standby();
    RETURN @extschema@._inbox_new_message(type, key, place, message_key, headers);
END $$;

-- Locks, in this order: the sequence instance, the claim, and the message's row in sequenced_message.
CREATE OR REPLACE FUNCTION @extschema@.inbox_fail(
    message_type text, idempotence_id text, sequence_instance_id bigint DEFAULT NULL, error text DEFAULT NULL,
    retry_after interval DEFAULT NULL, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL, "position" bigint DEFAULT NULL)
RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    message_type   text COLLATE "default" := inbox_fail.message_type;
    idempotence_id text COLLATE "default" := inbox_fail.idempotence_id;
    error          text COLLATE "default" := inbox_fail.error;
    bytes          bytea := nullif(payload, @extschema@._inbox_no_payload());
    message        @extschema@.sequenced_message := @extschema@._inbox_new_failure(
        message_type, idempotence_id, sequence_instance_id IS NULL, position, bytes, message_key, headers);
    declared       @extschema@.sequence_type;
    earlier_claim  timestamptz;
BEGIN
    -- NULL alone is no tombstone here. A caller who stores no content may pass NULL for all three, as Key::fail does in
    -- the Rust client, and a worker must not run that message.
    message.is_tombstone := payload IS NULL AND num_nonnulls(message_key, headers) > 0;
    PERFORM @extschema@._inbox_check_delay('retry_after', retry_after);
    PERFORM @extschema@._inbox_check_failed_type('message_type', message_type, idempotence_id);
    IF sequence_instance_id IS NULL THEN
        IF @extschema@._inbox_needs_instance(message_type, idempotence_id) THEN
            PERFORM @extschema@._inbox_raise_no_context('sequence_instance_id', idempotence_id);
        END IF;
        RETURN @extschema@._inbox_fail_plain(message, bytes, error, retry_after);
    END IF;
    SELECT s.* INTO declared FROM @extschema@.sequence_type s
    WHERE s.name = (SELECT i.name FROM @extschema@.sequence_instance i WHERE i.id = sequence_instance_id);
    message_type := @extschema@._inbox_stored_type(declared, message_type);
    -- Look for a committed claim before any wait. An earlier call may already have waited for the transaction that has
    -- made it, and it is then another delivery's.
    earlier_claim := @extschema@._inbox_unawaited_claim_time(message_type, idempotence_id);
    IF @extschema@._inbox_fail_in_instance(sequence_instance_id, message, bytes, error, retry_after, earlier_claim) THEN
        RETURN true;
    END IF;
    PERFORM @extschema@._inbox_note_claim_wait(message_type, idempotence_id, earlier_claim);
    RETURN false;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_fail(text, text, bigint, text, interval, bytea, bytea, jsonb, bigint) IS
    'records a failure and deletes the claim, so that a resend can win; false: the message is processed or skipped';

-- Grants, dumps, users' views and calls that wait for an upgrade all need the signature above, so payload_text is in an
-- overload. Its message_type is varchar, so that a call without payload_text is not ambiguous, but prefers text.
CREATE OR REPLACE FUNCTION @extschema@.inbox_fail(
    message_type varchar, idempotence_id text, sequence_instance_id bigint DEFAULT NULL, error text DEFAULT NULL,
    retry_after interval DEFAULT NULL, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL, "position" bigint DEFAULT NULL,
    payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_fail(
    message_type::text, idempotence_id, sequence_instance_id, error, retry_after,
    CASE
        WHEN @extschema@._inbox_was_payload_passed(payload, payload_text)
        THEN @extschema@._inbox_payload(payload, payload_text) ELSE payload
    END,
    message_key, headers, "position");
COMMENT ON FUNCTION @extschema@.inbox_fail(varchar, text, bigint, text, interval, bytea, bytea, jsonb, bigint, text) IS
    'the same, but the payload can also be a string';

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
