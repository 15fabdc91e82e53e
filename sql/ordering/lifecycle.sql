-- The steps in the life of a message, for all orderings. Every public function is made of them.

-- Releases what waited for a message that has left this instance. The library calls this, too.
CREATE OR REPLACE FUNCTION @extschema@._inbox_message_has_passed(instance bigint) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    locked @extschema@.sequence_instance := @extschema@._inbox_lock_instance(instance);
BEGIN
    PERFORM @extschema@._inbox_release_successors(@extschema@._inbox_declaration(locked.name), locked);
END $$;

-- Carries out the verdict of _inbox_admit(). A message that may run counts as processed if the caller "will_process"
-- it, and is stored as READY otherwise. A rejected message becomes a dead letter and loses its claim. "released" says
-- that the instance has a READY message.
CREATE OR REPLACE FUNCTION @extschema@._inbox_accept(
    declared @extschema@.sequence_type, message @extschema@.sequenced_message, payload bytea,
    instance @extschema@.sequence_instance,
    place bigint, decision text, reason text, rejected_because text, will_process boolean, OUT stored bigint,
    OUT released boolean)
LANGUAGE plpgsql AS $$
DECLARE
    old bigint;
BEGIN
    IF @extschema@._inbox_has_line(declared) THEN
        old := (@extschema@._inbox_find_message(
            message.message_type, message.idempotence_id, false)).sequence_instance_id;
    END IF;
    IF decision = 'process' AND will_process THEN
        IF coalesce(old, instance.id) IS NOT NULL THEN
            PERFORM @extschema@._inbox_resolve_failure(
                message.message_type, message.idempotence_id, coalesce(old, instance.id));
        END IF;
        released := @extschema@._inbox_release_successors(declared, instance, place);
    ELSE
        message.sequence_instance_id := instance.id;
        message.position := place;
        message.state := CASE decision WHEN 'process' THEN 'READY' WHEN 'buffered' THEN 'WAITING' ELSE 'FAILED' END;
        IF decision = 'rejected' THEN
            message.rejected_because := rejected_because;
            message.last_error := reason;
            PERFORM @extschema@._inbox_delete_claim(
                declared, message.message_type, message.idempotence_id, instance.id);
        ELSIF decision = 'buffered' THEN
            instance := @extschema@._inbox_reopen(declared, instance);
        ELSE
            PERFORM @extschema@._inbox_save_instance(declared, instance);
        END IF;
        stored := @extschema@._inbox_store_message(message, payload);
        released := @extschema@._inbox_stores(instance.id, 'READY');
    END IF;
    IF old IS NOT NULL AND old IS DISTINCT FROM instance.id THEN     -- it was resent with another context
        PERFORM @extschema@._inbox_message_has_passed(old);
    END IF;
END $$;

-- Gives the INCOMING messages of a locked instance their places, in the order of their arrival.
CREATE OR REPLACE FUNCTION @extschema@._inbox_settle(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance)
RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    message @extschema@.sequenced_message;
    verdict record;
BEGIN
    IF NOT @extschema@._inbox_stores(instance.id, 'INCOMING') THEN
        RETURN instance;
    END IF;
    instance := @extschema@._inbox_open_line(declared, instance);
    FOR message IN
        SELECT m.* FROM @extschema@.sequenced_message m
        WHERE m.sequence_instance_id = instance.id AND m.state = 'INCOMING'
        ORDER BY m.id + 0     -- not through the primary key
    LOOP
        verdict := @extschema@._inbox_decide(
            declared, instance, message.message_type, message.idempotence_id, message.position, true);
        instance := verdict.instance;
        PERFORM @extschema@._inbox_accept(
            declared, message, message.payload,
            verdict.instance, verdict.place, verdict.decision, verdict.reason, verdict.rejected_because, false);
    END LOOP;
    RETURN @extschema@._inbox_lock_instance(instance.id);
END $$;

-- Marks a failed message as READY, or as WAITING if a predecessor is missing. Returns 'requeued', or why the sequence
-- rejects it, or NULL if another transaction has claimed it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_requeue(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    now     timestamptz := clock_timestamp();
    verdict record;
BEGIN
    IF message.rejected AND message.position IS NULL AND @extschema@._inbox_has_positions(declared) THEN
        RETURN 'position_unknown';
    ELSIF coalesce(@extschema@._inbox_sequence_of(message.message_type) <> declared.name, message.invalid IS NULL
        OR NOT @extschema@._inbox_is_untyped(declared))
    THEN
        RETURN 'type_undeclared';
    ELSIF NOT @extschema@._inbox_claim_stored(declared, message) THEN
        RETURN NULL;
    END IF;

    verdict := @extschema@._inbox_decide(
        declared, instance, message.message_type, message.idempotence_id, message.position, false);
    IF verdict.decision = 'rejected' THEN
        PERFORM @extschema@._inbox_delete_claim(declared, message.message_type, message.idempotence_id, instance.id);
        RETURN verdict.rejected_because;
    ELSIF verdict.decision = 'buffered' THEN
        UPDATE @extschema@.sequenced_message m
        SET state = 'WAITING', next_attempt_at = NULL, rejected = false, rejected_because = NULL, state_changed_at = now
        WHERE m.id = message.id;
        PERFORM @extschema@._inbox_reopen(declared, instance);
    ELSE
        PERFORM @extschema@._inbox_mark_ready(ARRAY[instance.id], ARRAY[message.id], message.next_attempt_at);
    END IF;
    RETURN 'requeued';
END $$;

-- Does the same without waiting for a transaction that has the message in flight.
CREATE OR REPLACE FUNCTION @extschema@._inbox_try_requeue(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    old_timeout text;
    outcome     text;
BEGIN
    old_timeout := @extschema@._inbox_set_lock_timeout('10ms');
    outcome := @extschema@._inbox_requeue(declared, instance, message);
    PERFORM @extschema@._inbox_set_lock_timeout(old_timeout);
    RETURN outcome;
EXCEPTION
    WHEN lock_not_available THEN
        RETURN NULL;
END $$;

-- Decides on everything in a locked instance that is due but not READY: incoming messages and retries.
CREATE OR REPLACE FUNCTION @extschema@._inbox_catch_up(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance)
RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    now     timestamptz := clock_timestamp();
    message @extschema@.sequenced_message;
    outcome text;
BEGIN
    instance := @extschema@._inbox_settle(declared, instance);
    IF NOT @extschema@._inbox_stores(instance.id, 'FAILED') THEN
        RETURN instance;
    END IF;
    FOR message IN
        SELECT m.* FROM @extschema@.sequenced_message m
        WHERE m.sequence_instance_id = instance.id AND m.state = 'FAILED'
          AND (m.next_attempt_at <= now) IS TRUE     -- in this form, not through the index of all due messages
        ORDER BY m.position, m.created_at
    LOOP
        outcome := @extschema@._inbox_try_requeue(declared, instance, message);
        IF outcome <> 'requeued' THEN
            UPDATE @extschema@.sequenced_message m
                SET next_attempt_at = NULL, rejected = true, rejected_because = outcome WHERE m.id = message.id;
            -- With on_failure => 'skip', it holds nothing back any more.
            PERFORM @extschema@._inbox_message_has_passed(instance.id);
        END IF;
    END LOOP;
    RETURN CASE WHEN FOUND THEN @extschema@._inbox_lock_instance(instance.id) ELSE instance END;
END $$;

-- Hands out a stored message that the caller has claimed: it counts as processed when this transaction commits. Returns
-- NULL if there is no such message. For "with_time", see _inbox_mark_processed().
CREATE OR REPLACE FUNCTION @extschema@._inbox_hand_out(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, stored bigint, with_time boolean)
RETURNS @extschema@.sequenced_message
LANGUAGE plpgsql AS $$
DECLARE
    kind    text := CASE WHEN instance.id IS NULL THEN 'consumer' ELSE 'sequence' END;
    message @extschema@.sequenced_message;
BEGIN
    DELETE FROM @extschema@.sequenced_message m WHERE m.id = stored RETURNING m.* INTO message;
    IF FOUND THEN
        PERFORM @extschema@._inbox_mark_processed(
            declared, message.message_type, message.idempotence_id, message.created_at, with_time);
        PERFORM @extschema@._inbox_release_successors(declared, instance, message.position);
        PERFORM @extschema@._inbox_count(kind, message.message_type, 'released');
        IF message.attempts > 0 THEN
            PERFORM @extschema@._inbox_count(kind, message.message_type, 'retried');
        END IF;
    END IF;
    RETURN message;
END $$;

-- The handler has failed after a savepoint that was set too late. An answer of false would lose the message.
CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_processed_here(message text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    RAISE object_not_in_prerequisite_state USING
        MESSAGE = format('this transaction itself has processed message "%s"', @extschema@._inbox_shorten(message)),
        DETAIL = 'It would count as processed after the commit, although its handler has failed.',
        HINT = 'Set the savepoint before the message is received. '
            'Roll back to it, or roll back everything, and then record the failure.';
END $$;

-- Stores the failure of a message whose claim the caller has deleted. "known" is the record that it already has.
CREATE OR REPLACE FUNCTION @extschema@._inbox_write_failure(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message,
    payload bytea,
    known @extschema@.sequenced_message, error text, retry_after interval, failures integer)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    stand record;
BEGIN
    message.next_attempt_at := clock_timestamp() + retry_after;
    stand := @extschema@._inbox_place_failure(declared, instance, message, known);
    message.sequence_instance_id := instance.id;
    message.position := stand.place;
    message.rejected_because := stand.rejected_because;
    message.next_attempt_at := CASE WHEN stand.rejected_because IS NULL THEN message.next_attempt_at END;
    message.attempts := failures;
    message.last_error := error;
    PERFORM @extschema@._inbox_store_failure(message, payload);
    IF instance.id IS NOT NULL THEN
        PERFORM @extschema@._inbox_release_successors(declared, @extschema@._inbox_lock_instance(instance.id));
    END IF;
    -- It has failed in another context before.
    IF @extschema@._inbox_has_line(declared) AND known.sequence_instance_id <> instance.id THEN
        PERFORM @extschema@._inbox_message_has_passed(known.sequence_instance_id);
    END IF;
    PERFORM @extschema@._inbox_count(
        CASE WHEN instance.id IS NULL THEN 'consumer' ELSE 'sequence' END, message.message_type, 'failed');
END $$;

-- Records a failure and deletes the claim, so that a resend can win. Returns false and changes nothing if the message
-- is already processed or skipped, or if another instance has accepted it since.
CREATE OR REPLACE FUNCTION @extschema@._inbox_fail(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message,
    payload bytea,
    error text, retry_after interval)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    type   text := message.message_type;
    key    text := message.idempotence_id;
    -- The deleted claim still makes all other transactions that want this message wait until this one ends.
    is_new boolean := @extschema@._inbox_insert_claim(declared, type, key, instance.id, 'stored');
    known  @extschema@.sequenced_message := @extschema@._inbox_find_message(type, key, instance.id IS NULL);
    claim  record;
BEGIN
    claim := @extschema@._inbox_delete_claim(declared, type, key, instance.id,
        is_new OR known.state <> 'SKIPPED' AND known.sequence_instance_id = instance.id);
    IF claim.is_deleted THEN
        PERFORM @extschema@._inbox_write_failure(
            declared, instance, message, payload, known, error, retry_after,
            coalesce(known.attempts, claim.failures, 0) + 1);
    ELSIF known.id IS NULL AND @extschema@._inbox_is_own_claim(declared, type, key, instance.id) THEN
        PERFORM @extschema@._inbox_raise_processed_here(key);
    END IF;
    RETURN claim.is_deleted;
END $$;

-- Locks the instance of a stored message, and reads the message after that. "declared" and "instance" are NULL for a
-- plain consumer.
CREATE OR REPLACE FUNCTION @extschema@._inbox_open_message(
    stored bigint, OUT declared @extschema@.sequence_type, OUT instance @extschema@.sequence_instance,
    OUT message @extschema@.sequenced_message)
LANGUAGE plpgsql AS $$
BEGIN
    IF stored IS NULL THEN
        PERFORM @extschema@._inbox_check_text('message_id', NULL, 20);
    END IF;
    LOOP
        SELECT m.* INTO message FROM @extschema@.sequenced_message m WHERE m.id = stored;
        -- It has not moved while this waited for the lock.
        EXIT WHEN message.sequence_instance_id IS NOT DISTINCT FROM instance.id;
        instance := @extschema@._inbox_lock_instance(message.sequence_instance_id);
        declared := @extschema@._inbox_declaration(instance.name);
        instance := @extschema@._inbox_settle(declared, instance);
    END LOOP;
    message.payload := substring(message.payload FOR 0);     -- returning it would read all of it
END $$;
