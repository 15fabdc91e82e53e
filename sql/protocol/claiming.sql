-- The second step of the general path: claiming a new message, or a stored one. All functions expect the declarations
-- to be locked. delivery.sql explains their common parameters. As in the claim store, a message without a context is
-- claimed like that of a plain consumer, with NULL for its declaration.

-- Raises 40001 if a message was stored under one of these names after this transaction's snapshot. Only the unique
-- index sees it. The probe for a stream is rolled back, so its instance need not exist.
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

-- Takes the second look at a message that the caller has just claimed. Gives the claim back and returns false if the
-- message is claimed under another name, or has a record that stays. The screening cannot rule that out:
--
--     1. A screens the message, and finds nothing.
--     2. B records a failure of it, which stores it and deletes its claim, and commits.
--     3. A gets the claim. Without the second look, it would run a dead letter, or a retry that is not due.
--
--     is_acceptable   whether the delivery is valid and not rejected. Only then does it replace a record that yields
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
        -- A dead letter whose context was invalid is stored as a plain message, so no later step would replace it.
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

-- A message cannot replace its failure without the lock of its context. Once it is claimed, it must not wait for that
-- lock, whose holder may be waiting for the claim.
CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_failed_meanwhile() RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    RAISE serialization_failure USING
        MESSAGE = 'the message has failed in another transaction meanwhile', HINT = 'Run the transaction again.';
END $$;

-- Does _inbox_admit_delivery() for a put while a running handler has the instance: it stores the message as INCOMING,
-- and the next transaction that has the lock gives it its place. Takes the claim.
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
--     instance   the locked instance. For a take, NULL means that an arrival context has no line. In all other cases,
--                _inbox_admit() then locks the instance
CREATE OR REPLACE FUNCTION @extschema@._inbox_admit_to_context(
    intent text, declared @extschema@.sequence_type, instance @extschema@.sequence_instance, context text,
    message @extschema@.sequenced_message, payload bytea, claim_names text[], may_replace boolean)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    verdict record := @extschema@._inbox_admit(declared, instance, context, message, intent = 'take', may_replace);
    ignored bigint;     -- PERFORM would be a statement for the executor
BEGIN
    IF verdict.decision = 'duplicate' OR NOT @extschema@._inbox_confirm_claim(
        declared, declared.name, claim_names, message.idempotence_id, verdict.decision <> 'rejected')
    THEN
        -- A failure screens it again instead. A rejected resend is dropped for the dead letter that it already has.
        IF intent <> 'fail' AND verdict.decision <> 'rejected' THEN
            PERFORM @extschema@._inbox_check_duplicate(declared, context, message);
        END IF;
        IF intent <> 'take' THEN     -- the line that was opened for it may be empty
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
--     'process'     a take has counted it as processed. For a failure, the caller has its claim and stores it
--     'buffered'    it is stored, and a poll will return it
--     'rejected'    it is stored as a dead letter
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
            -- No poll does this during a pause, and the message would be rejected for a retry that could have run.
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

-- Takes the claim of a stored message if it is of this context, due, and the head of its line. Locks its instance, or
-- else its record. The other results are those of _inbox_open_message().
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
        -- A due retry may be ahead of it. Only for the message itself does this wait for another transaction.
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
        -- If another message has got ahead of it since the poll, its lease would delay it, or count as a crash.
        IF message.leased_until <> coalesce(head.leased_until, '-infinity') THEN
            PERFORM @extschema@._inbox_end_lease(CASE WHEN head.leased_until IS NULL THEN instance.id END, stored);
        END IF;
    ELSIF @extschema@._inbox_claim_stored(NULL, message) THEN
        -- No instance has kept the record as it was:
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
