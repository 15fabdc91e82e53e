-- Claiming a delivery that delivery.sql has screened: a new message, or a stored one. All functions expect the
-- declarations to be locked.

-- Raises 40001 if a message was stored under one of these names after this transaction's snapshot. Only the unique
-- index sees it. The probe for a stream is rolled back, so its instance need not exist.
CREATE OR REPLACE FUNCTION @extschema@._inbox_check_not_stored_since(claim_names text[], key text) RETURNS void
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

-- Expects the claim of a new message. Gives it back and returns false if the message has another claim, or a stored
-- copy that the caller may not "replace". "is_stored" says whether it had a record of its own type once it was claimed.
-- "home" is NULL for a message without a context.
CREATE OR REPLACE FUNCTION @extschema@._inbox_confirm_claim(
    home @extschema@.sequence_type, consumer text, claim_names text[], key text, is_stored boolean, replaces boolean)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    is_new boolean := NOT @extschema@._inbox_is_claimed_as(claim_names[2:], key);
    copy   record;
BEGIN
    -- The plain name of an untyped stream is the only other one that has the same type, and for which nothing waited.
    IF is_new AND (is_stored
        OR claim_names[2:] <> '{}' AND claim_names <> ARRAY[@extschema@._inbox_stream_name(consumer), consumer])
    THEN
        copy := @extschema@._inbox_stored_copy(consumer, claim_names, key, true);
        is_new := copy.stored IS NULL OR copy.yields AND replaces;
        IF is_new AND copy.yields AND copy.name <> claim_names[1] THEN     -- its context was invalid
            DELETE FROM @extschema@.sequenced_message m
            WHERE m.id = copy.stored AND @extschema@._inbox_is_dead(m.state, m.next_attempt_at);
            is_new := FOUND;
        END IF;
    END IF;
    IF NOT is_new THEN
        PERFORM @extschema@._inbox_forget_claim(home, @extschema@._inbox_type_of(claim_names[1]), key);
    ELSIF @extschema@._inbox_keeps_snapshot() THEN
        PERFORM @extschema@._inbox_check_not_stored_since(claim_names[2:], key);
    END IF;
    RETURN is_new;
END $$;

-- Takes the claim of a new message without deciding on its order. "is_stored": it has a record that the caller must
-- replace.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_delivery(
    home @extschema@.sequence_type, instance bigint, consumer text, claim_names text[], key text, replaces boolean,
    OUT is_claimed boolean, OUT is_stored boolean)
LANGUAGE plpgsql AS $$
DECLARE
    type text := @extschema@._inbox_type_of(claim_names[1]);
BEGIN
    is_claimed := @extschema@._inbox_insert_claim(home, type, key, instance, 'stored');
    is_stored := is_claimed AND @extschema@._inbox_is_stored(type, key);
    IF is_claimed AND (is_stored OR cardinality(claim_names) > 1) THEN
        is_claimed := @extschema@._inbox_confirm_claim(home, consumer, claim_names, key, is_stored, replaces);
    END IF;
END $$;

-- Locks the context of a new message, takes its claim, and stores it if it has to wait. Returns the decision. If that
-- is process, "intent" says what happens: 'take' counts the message as processed, 'put' stores it as READY, and 'fail'
-- leaves it to the caller.
--
-- A put does not wait for a running handler. It stores the message as INCOMING, and the next transaction that has the
-- lock gives it its place. Only a message that "is_stored" waits, because it already has a place.
CREATE OR REPLACE FUNCTION @extschema@._inbox_admit_delivery(
    declared @extschema@.sequence_type, context text, message @extschema@.sequenced_message, payload bytea,
    claim_names text[], is_stored boolean, intent text)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    key      text := message.idempotence_id;
    instance @extschema@.sequence_instance;
    lock     record;
    verdict  record;
BEGIN
    IF intent = 'put' AND NOT is_stored THEN
        lock := @extschema@._inbox_try_lock_context(declared, context);
        instance := lock.instance;
        IF lock.is_busy THEN
            IF NOT (@extschema@._inbox_claim_delivery(
                declared, instance.id, declared.name, claim_names, key, false)).is_claimed
            THEN
                RETURN 'duplicate';
            END IF;
            message.sequence_instance_id := instance.id;
            message.state := 'INCOMING';
            PERFORM @extschema@._inbox_store_message(message, payload);
            RETURN 'buffered';
        END IF;
        instance := @extschema@._inbox_open_line(declared, instance);
        IF @extschema@._inbox_was_cut_off(instance) THEN
            -- No poll does this during a pause, and the message would be rejected for a retry that could have run.
            PERFORM @extschema@._inbox_try_requeue(declared, @extschema@._inbox_due_retries(ARRAY[instance.id]));
            instance := @extschema@._inbox_lock_instance(instance.id);
        END IF;
    ELSIF intent <> 'take' THEN
        instance := @extschema@._inbox_open_line(declared, @extschema@._inbox_lock_context(declared, context));
    END IF;
    verdict := @extschema@._inbox_admit(
        declared, instance, context, message.message_type, key, message.position, intent = 'take', is_stored);
    IF verdict.decision = 'duplicate' OR NOT @extschema@._inbox_confirm_claim(
        declared, declared.name, claim_names, key, verdict.is_stored, is_stored AND verdict.decision <> 'rejected')
    THEN
        IF verdict.decision = 'duplicate' AND intent <> 'fail' AND @extschema@._inbox_has_positions(declared) THEN
            PERFORM @extschema@._inbox_describe_duplicate(declared, context, message);  -- raises an error if it is none
        END IF;
        -- Closes an empty line.
        PERFORM @extschema@._inbox_release_successors(declared, @extschema@._inbox_lock_instance(instance.id));
        RETURN 'duplicate';
    ELSIF verdict.decision = 'incoming' AND verdict.is_stored THEN     -- waiting for its line could deadlock
        RAISE serialization_failure USING
            MESSAGE = 'the message has failed in another transaction meanwhile', HINT = 'Run the transaction again.';
    ELSIF verdict.decision = 'process' AND (intent = 'fail' OR (verdict.instance).id IS NULL AND NOT verdict.is_stored)
    THEN
        RETURN 'process';
    END IF;
    lock := @extschema@._inbox_accept(
        declared, message, payload, verdict.instance, verdict.place, verdict.decision, verdict.reason,
        verdict.rejected_because, verdict.is_stored, intent = 'take');
    RETURN replace(verdict.decision, 'incoming', 'buffered');
END $$;

-- Takes the claim of a stored message if it is of this context, due, and the head of its line. Locks its instance, or
-- else its record. Also returns what _inbox_open_message() returns.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_in_turn(
    stored bigint, context text, OUT is_claimed boolean, OUT declared @extschema@.sequence_type,
    OUT instance @extschema@.sequence_instance, OUT message @extschema@.sequenced_message)
LANGUAGE plpgsql AS $$
DECLARE
    opened  record := @extschema@._inbox_open_message(stored, false);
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
        IF NOT is_claimed AND message.leased_until <> coalesce(head.leased_until, '-infinity') THEN
            PERFORM @extschema@._inbox_end_lease(CASE WHEN head.leased_until IS NULL THEN instance.id END, stored);
        END IF;
    ELSIF @extschema@._inbox_claim_stored(NULL, message) THEN
        -- It may have failed again while this waited for the claim.
        SELECT m.* INTO message FROM @extschema@.sequenced_message m WHERE m.id = stored;
        is_claimed := (message.state = 'READY' OR message.next_attempt_at <= clock_timestamp()) IS TRUE;
        IF NOT is_claimed THEN
            PERFORM @extschema@._inbox_delete_claim(NULL, message.message_type, message.idempotence_id, NULL);
        END IF;
    END IF;
END $$;
