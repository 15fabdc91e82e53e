-- The second step of the general path (general.sql), after screening.sql has validated the message: claiming a new
-- message, or a stored one. All functions expect the caller to have called _inbox_lock_declarations(). delivery.sql
-- explains their common parameters. A message without a context is claimed like that of a plain consumer, so NULL is
-- passed as its declaration, even if its consumer is a sequence.
--
-- A record is a stored message's row in sequenced_message. The line of a context is its stored messages, in the order
-- in which they will run, and the head is the first READY one.

-- Raises 40001 if a message was stored under one of these claim names after this transaction's snapshot. Only the
-- unique index can see such a record, so this inserts a trial row. For the name of a stream, that row needs an instance
-- id. It gets the nonexistent id -1, which is safe because the insert is always rolled back.
CREATE OR REPLACE FUNCTION @extschema@._inbox_probe_names(claim_names text[], key text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    name text;
BEGIN
    FOREACH name IN ARRAY claim_names LOOP
        IF NOT @extschema@._inbox_is_stream_name(name) THEN
            PERFORM @extschema@._inbox_probe_record(name, key, NULL);
            CONTINUE;
        END IF;
        BEGIN
            PERFORM @extschema@._inbox_probe_record(@extschema@._inbox_type_of(name), key, -1);
            RAISE foreign_key_violation;
        EXCEPTION
            WHEN foreign_key_violation THEN NULL;
        END;
    END LOOP;
END $$;

-- Checks a message again after the caller has claimed it. Deletes the claim and returns false if the message is claimed
-- under another name, or has a record that this delivery does not replace. The screening cannot rule that out:
--
--     1. A screens the message, and finds nothing.
--     2. B records a failure of it, which stores it and deletes its claim, and commits.
--     3. A gets the claim. Without the second look, it would run a dead letter, or a retry that is not due.
--
--     is_acceptable   whether the delivery is valid and not rejected. Only then can it replace a dead letter; see
--                     `yields` in _inbox_stored_copy()
CREATE OR REPLACE FUNCTION @extschema@._inbox_confirm_claim(
    declared @extschema@.sequence_type, consumer text, claim_names text[], key text, is_acceptable boolean)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    is_new boolean := @extschema@._inbox_reserve_names(claim_names[2:], key);
    copy   record;
BEGIN
    IF is_new THEN
        copy := @extschema@._inbox_stored_copy(consumer, claim_names, key, true);
        is_new := copy.stored IS NULL OR copy.yields AND is_acceptable;
        -- The dead letter is stored under another name: its context was invalid, so it was kept like a plain consumer's
        -- message. Later steps only replace a record under the first name, so delete this one here.
        IF is_new AND copy.yields AND copy.claim_name <> claim_names[1] THEN
            DELETE FROM @extschema@.sequenced_message m
            WHERE m.id = copy.stored AND @extschema@._inbox_is_dead(m.state, m.next_attempt_at);
            is_new := FOUND;     -- otherwise, an operator has just retried it
        END IF;
    END IF;
    IF NOT is_new THEN
        PERFORM @extschema@._inbox_forget_claim(declared, @extschema@._inbox_type_of(claim_names[1]), key);
    ELSIF @extschema@._inbox_keeps_snapshot() THEN
        PERFORM @extschema@._inbox_probe_names(claim_names[2:], key);
    END IF;
    RETURN is_new;
END $$;

-- Takes and confirms the claim of a new message, without deciding on its order. Returns false for a duplicate.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_delivery(
    declared @extschema@.sequence_type, instance bigint, consumer text, claim_names text[], key text,
    is_acceptable boolean)
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF @extschema@._inbox_insert_claim(declared, @extschema@._inbox_type_of(claim_names[1]), key, instance, 'stored')
    THEN
        RETURN @extschema@._inbox_confirm_claim(declared, consumer, claim_names, key, is_acceptable);
    END IF;
    RETURN false;
END $$;

-- Does _inbox_admit_delivery() for a message without a context. Takes the claim, and locks the record.
CREATE OR REPLACE FUNCTION @extschema@._inbox_admit_plain(
    intent text, message @extschema@.sequenced_message, payload bytea, claim_names text[])
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    consumer text := message.message_type;
BEGIN
    IF NOT @extschema@._inbox_claim_delivery(NULL, NULL, consumer, claim_names, message.idempotence_id, true) THEN
        RETURN 'duplicate';
    ELSIF intent = 'put' THEN
        message.state := 'READY';
        PERFORM @extschema@._inbox_store_message(message, payload, keeps_content => false);
        RETURN 'buffered';
    ELSIF intent = 'take' THEN
        PERFORM @extschema@._inbox_resolve_failure(consumer, message.idempotence_id, NULL);
    END IF;
    RETURN 'process';
END $$;

-- Aborts a delivery because another transaction has just stored a failure of the same message. To replace that failure,
-- we would need the lock of the context's instance. Waiting for it could deadlock: we hold the claim, and the holder of
-- that lock may be waiting for the claim.
CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_failed_meanwhile() RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    RAISE serialization_failure USING
        MESSAGE = 'the message has failed in another transaction meanwhile', HINT = 'Run the transaction again.';
END $$;

-- Does _inbox_admit_delivery() for a put while a running handler has locked the instance. The message is stored as
-- INCOMING, and a later transaction that holds the lock places it in the line. Takes the claim.
CREATE OR REPLACE FUNCTION @extschema@._inbox_put_incoming(
    declared @extschema@.sequence_type, instance bigint, context text, message @extschema@.sequenced_message,
    payload bytea, claim_names text[])
RETURNS text
LANGUAGE plpgsql AS $$
BEGIN
    IF NOT @extschema@._inbox_claim_delivery(
        declared, instance, declared.name, claim_names, message.idempotence_id, true)
    THEN
        PERFORM @extschema@._inbox_check_duplicate(declared, context, message);
        RETURN 'duplicate';
    ELSIF @extschema@._inbox_storing_instance(message.message_type, message.idempotence_id) IS NOT NULL THEN
        PERFORM @extschema@._inbox_raise_failed_meanwhile();
    END IF;
    message.sequence_instance_id := instance;
    message.state := 'INCOMING';
    PERFORM @extschema@._inbox_store_message(message, payload, keeps_content => false);
    RETURN 'buffered';
END $$;

-- The rest of _inbox_admit_delivery(), once the context is locked. Takes the claim, and locks the record.
--
--     instance   the locked instance, or NULL if the caller has locked none, as in a take for an arrival context
--                without a line. _inbox_admit() then locks the instance if it needs one
CREATE OR REPLACE FUNCTION @extschema@._inbox_admit_to_context(
    intent text, declared @extschema@.sequence_type, instance @extschema@.sequence_instance, context text,
    message @extschema@.sequenced_message, payload bytea, claim_names text[], may_replace boolean)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    verdict record := @extschema@._inbox_admit(declared, instance, context, message, intent = 'take', may_replace);
    ignored bigint;     -- an assignment is cheaper than PERFORM, which starts the executor
BEGIN
    IF verdict.decision = 'duplicate' OR NOT @extschema@._inbox_confirm_claim(
        declared, declared.name, claim_names, message.idempotence_id, verdict.decision <> 'rejected')
    THEN
        -- Raise an error if the duplicate is really a different message that reuses an id, except in two cases. For a
        -- failure, _inbox_fail_delivery() checks that itself, by screening again. A rejected resend is simply dropped,
        -- because its dead letter already exists.
        IF intent <> 'fail' AND verdict.decision <> 'rejected' THEN
            PERFORM @extschema@._inbox_check_duplicate(declared, context, message);
        END IF;
        -- A put or a failure has opened the instance to store the message. Nothing was stored, so close it again if it
        -- is complete.
        IF intent <> 'take' THEN
            PERFORM @extschema@._inbox_release_successors(declared, @extschema@._inbox_lock_instance(instance.id));
        END IF;
        RETURN 'duplicate';
    ELSIF verdict.decision = 'incoming' AND (verdict.message).sequence_instance_id IS NOT NULL THEN
        PERFORM @extschema@._inbox_raise_failed_meanwhile();
    ELSIF verdict.decision = 'process' AND intent = 'fail' THEN
        RETURN 'process';
    END IF;
    ignored := @extschema@._inbox_accept(
        declared, verdict.instance, verdict.message, payload, verdict.decision, verdict.reason, intent = 'take');
    RETURN CASE
        WHEN verdict.decision = 'incoming' OR verdict.decision = 'process' AND intent = 'put' THEN 'buffered'
        ELSE verdict.decision
    END;
END $$;

-- Claims a new message with a context, and stores it if it has to wait or is put. Locks the instance, the claim and the
-- record. Returns the decision:
--
--     'process'     a take has marked the message as processed. For a failure, the caller holds the claim, and stores
--                   the message
--     'buffered'    the message is stored, and a poll will return it
--     'rejected'    the message is stored as a dead letter
--     'duplicate'   nothing has changed
--
-- A put does not wait for a running handler, unless the message has a record, and thus already a place.
CREATE OR REPLACE FUNCTION @extschema@._inbox_admit_delivery(
    intent text, declared @extschema@.sequence_type, context text, message @extschema@.sequenced_message,
    payload bytea, claim_names text[], may_replace boolean)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    instance @extschema@.sequence_instance;
    lock     record;
BEGIN
    IF intent = 'put' AND NOT may_replace THEN
        lock := @extschema@._inbox_try_lock_context(declared, context);
        IF lock.is_busy THEN
            RETURN @extschema@._inbox_put_incoming(
                declared, (lock.instance).id, context, message, payload, claim_names);
        END IF;
        instance := @extschema@._inbox_open_line(declared, lock.instance);
        IF @extschema@._inbox_was_cut_off(instance) THEN
            -- The instance has expired or was closed by an operator, so it accepts the message only if its predecessors
            -- are processed, or stored and able to run. Requeue the due retries first, since no poll does so during a
            -- pause. Otherwise, the message would be rejected because of a retry that could have run.
            PERFORM @extschema@._inbox_try_requeue(declared, @extschema@._inbox_due_retries(ARRAY[instance.id]));
            instance := @extschema@._inbox_lock_instance(instance.id);
        END IF;
    ELSIF intent <> 'take' THEN
        instance := @extschema@._inbox_open_line(declared, @extschema@._inbox_lock_context(declared, context));
    ELSIF declared.ordering = 'arrival' AND NOT may_replace THEN
        instance := @extschema@._inbox_lock_line(declared, context);
    END IF;
    RETURN @extschema@._inbox_admit_to_context(
        intent, declared, instance, context, message, payload, claim_names, may_replace);
END $$;

-- Admits a message that the screening has found to be new, with or without a context.
CREATE OR REPLACE FUNCTION @extschema@._inbox_admit_screened(
    intent text, declared @extschema@.sequence_type, context text, message @extschema@.sequenced_message,
    payload bytea, claim_names text[])
RETURNS text
LANGUAGE plpgsql AS $$
BEGIN
    IF context IS NULL THEN
        RETURN @extschema@._inbox_admit_plain(intent, message, payload, claim_names);
    END IF;
    RETURN @extschema@._inbox_admit_delivery(
        intent, declared, context, message, payload, claim_names,
        may_replace => @extschema@._inbox_is_stored(message.message_type, message.idempotence_id));
END $$;

-- Claims a stored message if it belongs to this context, is due, and is the head of its line. `stored` is its row id.
-- Locks its instance, or its record if it has no instance. The other results are the message's declaration, instance
-- and record, as _inbox_open_message() returns them.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_in_turn(
    stored bigint, context text, OUT is_claimed boolean, OUT declared @extschema@.sequence_type,
    OUT instance @extschema@.sequence_instance, OUT message @extschema@.sequenced_message)
LANGUAGE plpgsql AS $$
DECLARE
    opened  record := @extschema@._inbox_open_message(stored, settles_all => false);
    retries bigint[];
    head    record;
BEGIN
    declared := opened.declared;
    instance := opened.instance;
    message := opened.message;
    is_claimed := false;
    IF (message.state = 'READY' OR message.next_attempt_at <= clock_timestamp()) IS NOT TRUE
        OR coalesce(instance.context_id, message.invalid ->> 'context') IS DISTINCT FROM context
    THEN
        RETURN;
    ELSIF instance.id IS NOT NULL THEN
        -- Requeue the due retries, because they may be ahead of this message. Retries that another transaction has
        -- locked are skipped, unless the only due retry is this very message: then wait for that transaction.
        retries := @extschema@._inbox_due_retries(ARRAY[instance.id]);
        IF retries = ARRAY[stored] THEN
            PERFORM @extschema@._inbox_requeue_all(declared, retries);
        ELSE
            PERFORM @extschema@._inbox_try_requeue(declared, retries);
        END IF;
        instance := CASE retries WHEN '{}' THEN instance ELSE @extschema@._inbox_lock_instance(instance.id) END;
        SELECT m.id, m.leased_until INTO head
        FROM @extschema@.sequenced_message m
        WHERE m.id = (SELECT l.head FROM @extschema@._inbox_line l WHERE l.id = instance.id);
        is_claimed := head.id IS NOT DISTINCT FROM stored;
        -- If another message has become the head since the poll, end this message's lease. The lease would otherwise
        -- delay the message, or expire and count as a crash.
        IF message.leased_until <> coalesce(head.leased_until, '-infinity') THEN
            PERFORM @extschema@._inbox_end_lease(CASE WHEN head.leased_until IS NULL THEN instance.id END, stored);
        END IF;
    ELSIF @extschema@._inbox_claim_stored(NULL, message) THEN
        -- A plain message has no instance lock to protect its record, so read the record again:
        --
        --     1. A and B both read a retry that is due.
        --     2. B gets the claim, and A waits for it.
        --     3. B records a failure, which makes the message a dead letter and deletes the claim, and commits.
        --     4. A gets the claim. Without this second look, it would run the dead letter.
        SELECT m.* INTO message FROM @extschema@.sequenced_message m WHERE m.id = stored;
        is_claimed := (message.state = 'READY' OR message.next_attempt_at <= clock_timestamp()) IS TRUE;
        IF NOT is_claimed THEN
            PERFORM @extschema@._inbox_delete_claim(NULL, message.message_type, message.idempotence_id, NULL);
        END IF;
    END IF;
END $$;
