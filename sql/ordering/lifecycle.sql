-- The steps in the life of a message, for all orderings. The public functions are built from them.
--
-- A record is a stored message's row in sequenced_message. The line of a context is its stored messages, and a
-- message's place is where it stands among them. An INCOMING message was stored without the lock of its instance, and
-- has no place until it is "settled". To release a WAITING message is to make it READY.

-- Releases the messages that waited for one that has left this instance, such as a failure that a resend has replaced.
-- The compiled functions call this, too. Locks the instance.
CREATE OR REPLACE FUNCTION @extschema@._inbox_message_has_passed(instance bigint) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    locked @extschema@.sequence_instance := @extschema@._inbox_lock_instance(instance);
BEGIN
    PERFORM @extschema@._inbox_release_successors(@extschema@._inbox_declaration(locked.name), locked);
END $$;

-- Stores a message in the state that its decision calls for, and returns the id of its record. A rejected message
-- becomes a dead letter and loses its claim. Expects the caller to hold the claim, and to have locked the instance
-- unless the decision is 'incoming'.
--
--     message         has the place that _inbox_decide() has found, and why it was rejected
--     keeps_content   as in _inbox_store_message()
CREATE OR REPLACE FUNCTION @extschema@._inbox_store_decided(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message,
    payload bytea, keeps_content boolean, decision text, reason text)
RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    message.sequence_instance_id := instance.id;
    message.last_error := CASE decision WHEN 'rejected' THEN reason END;
    message.state := CASE decision
        WHEN 'process' THEN 'READY' WHEN 'buffered' THEN 'WAITING' WHEN 'incoming' THEN 'INCOMING' ELSE 'FAILED'
    END;
    IF decision = 'rejected' THEN
        PERFORM @extschema@._inbox_delete_claim(declared, message.message_type, message.idempotence_id, instance.id);
    ELSIF decision = 'buffered' AND NOT @extschema@._inbox_was_cut_off(instance) THEN
        instance := @extschema@._inbox_reopen(declared, instance);
    ELSIF decision = 'process' THEN
        instance := @extschema@._inbox_open_line(declared, instance);
    END IF;
    RETURN @extschema@._inbox_store_message(message, payload, keeps_content);
END $$;

-- Carries out the decision of _inbox_admit(), and expects the claim and the locks that it has taken. Returns the id of
-- the message's record, or NULL if the message runs now and so counts as processed.
--
--     will_process   whether the caller runs a message that may run. Otherwise, it is stored as READY
CREATE OR REPLACE FUNCTION @extschema@._inbox_accept(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message,
    payload bytea, decision text, reason text, will_process boolean)
RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    failed_in bigint := message.sequence_instance_id;
    stored    bigint;
    ignored   boolean;     -- PERFORM would be a statement for the executor
BEGIN
    IF decision = 'process' AND will_process THEN
        IF failed_in IS NOT NULL OR @extschema@._inbox_keeps_snapshot() THEN     -- an old snapshot may miss a failure
            PERFORM @extschema@._inbox_resolve_failure(
                message.message_type, message.idempotence_id, coalesce(failed_in, instance.id));
        END IF;
        ignored := @extschema@._inbox_release_successors(declared, instance, message.position);
    ELSE
        stored := @extschema@._inbox_store_decided(declared, instance, message, payload, false, decision, reason);
        -- An arrival stream claims before it decides, so the claim says that the message ran at once. Setting its
        -- attempts to 0 marks it as the claim of a stored message instead.
        IF will_process AND declared.ordering = 'arrival' THEN
            PERFORM @extschema@._inbox_remember_attempts(message.message_type, message.idempotence_id, false, 0);
        END IF;
    END IF;
    IF failed_in IS NOT NULL AND failed_in IS DISTINCT FROM instance.id AND @extschema@._inbox_uses_lines(declared) THEN
        PERFORM @extschema@._inbox_message_has_passed(failed_in);     -- it was resent with another context
    END IF;
    RETURN stored;
END $$;

-- Returns the row ids of the first at_most INCOMING messages of an instance, or of all if at_most is NULL.
CREATE OR REPLACE FUNCTION @extschema@._inbox_first_incoming(line bigint, at_most integer) RETURNS bigint[]
LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(SELECT m.id FROM @extschema@._inbox_incoming m WHERE m.instance = line ORDER BY m.arrival
        LIMIT at_most);
END $$;

-- Settles the INCOMING messages with the given row ids, or by default all: gives each its place, and makes it READY,
-- WAITING or a dead letter. The ids must be the instance's first ones, in order. Returns the updated instance. Expects
-- the instance to be locked.
CREATE OR REPLACE FUNCTION @extschema@._inbox_settle(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, incoming bigint[] DEFAULT NULL)
RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    stored  bigint;
    message @extschema@.sequenced_message;
    verdict record;
BEGIN
    incoming := coalesce(incoming, @extschema@._inbox_first_incoming(instance.id, NULL));
    IF incoming = '{}' THEN
        RETURN instance;
    END IF;
    instance := @extschema@._inbox_open_line(declared, instance);
    FOREACH stored IN ARRAY incoming LOOP
        SELECT m.* INTO message FROM @extschema@.sequenced_message m WHERE m.id = stored;
        verdict := @extschema@._inbox_decide(
            declared, instance, message.message_type, message.idempotence_id, message.position);
        instance := verdict.instance;
        message := @extschema@._inbox_without_content(message);
        message.position := verdict.place;
        message.rejected_because := verdict.rejected_because;
        PERFORM @extschema@._inbox_store_decided(
            declared, instance, message, NULL, true, verdict.decision, verdict.reason);
    END LOOP;
    RETURN @extschema@._inbox_lock_instance(instance.id);
END $$;

-- Like _inbox_settle(), for callers that handle a single message. If the instance has more than 100 INCOMING messages,
-- it settles none, and returns NULL. Polls settle such a backlog in parts. A call that tried it at once could exceed
-- its statement_timeout, be rolled back, and do the same at every retry.
CREATE OR REPLACE FUNCTION @extschema@._inbox_settle_few(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance)
RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
DECLARE
    incoming bigint[];
BEGIN
    IF instance.id IS NULL OR NOT @extschema@._inbox_stores(instance.id, 'INCOMING') THEN
        RETURN instance;
    END IF;
    incoming := @extschema@._inbox_first_incoming(instance.id, 101);
    RETURN CASE WHEN cardinality(incoming) <= 100 THEN @extschema@._inbox_settle(declared, instance, incoming) END;
END $$;

-- Marks a failed message as READY, or as WAITING if a predecessor is missing. Returns 'requeued', or why the sequence
-- rejects it, or NULL if another transaction has claimed it. Expects the instance to be locked, and takes the claim.
CREATE OR REPLACE FUNCTION @extschema@._inbox_requeue(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    now     timestamptz := clock_timestamp();
    place   bigint := message.position;
    verdict record;
BEGIN
    IF message.rejected AND place IS NULL AND @extschema@._inbox_has_positions(declared) THEN
        RETURN 'position_unknown';
    -- A message under a substitute id has its consumer's name as its type, which need not be declared.
    ELSIF NOT (message.message_type = declared.name AND @extschema@._inbox_is_substitute_id(message.idempotence_id))
        AND coalesce(
            @extschema@._inbox_sequence_of(message.message_type) <> declared.name,
            message.invalid IS NULL OR NOT @extschema@._inbox_is_untyped(declared))
    THEN
        RETURN 'type_undeclared';
    ELSIF NOT @extschema@._inbox_claim_stored(declared, message) THEN
        RETURN NULL;
    ELSIF declared.ordering = 'arrival' AND declared.on_failure = 'skip'
        AND @extschema@._inbox_is_dead(message.state, message.next_attempt_at)
    THEN
        place := @extschema@._inbox_rejoin_line(message);
    END IF;

    verdict := @extschema@._inbox_decide(
        declared, @extschema@._inbox_open_line(declared, instance), message.message_type, message.idempotence_id,
        place);
    IF verdict.decision = 'rejected' THEN
        PERFORM @extschema@._inbox_delete_claim(declared, message.message_type, message.idempotence_id, instance.id);
        RETURN verdict.rejected_because;
    ELSIF verdict.decision = 'buffered' OR verdict.place IS DISTINCT FROM message.position THEN
        UPDATE @extschema@.sequenced_message m SET
            state = 'WAITING', position = verdict.place, next_attempt_at = NULL, rejected = false,
            rejected_because = NULL, state_changed_at = now
        WHERE m.id = message.id;
        IF NOT @extschema@._inbox_was_cut_off(verdict.instance) THEN
            PERFORM @extschema@._inbox_reopen(declared, verdict.instance);
        END IF;
    END IF;
    IF verdict.decision = 'process' THEN
        PERFORM @extschema@._inbox_mark_ready(ARRAY[instance.id], ARRAY[message.id],
            NOT @extschema@._inbox_stores(instance.id, 'READY'), message.next_attempt_at);
    -- _inbox_rejoin_line() may have sorted the line, so that another message is now the first.
    ELSIF declared.ordering = 'arrival' THEN
        PERFORM @extschema@._inbox_release_successors(declared, verdict.instance);
    END IF;
    RETURN 'requeued';
END $$;

-- Returns the row ids of the due retries of these instances, in order: up to at_most in all, but at least one for each
-- instance that has one. A line can have any number of retries that are not due. To avoid reading them all, this looks
-- only at the first ones in the line, and at those that have been due the longest.
CREATE OR REPLACE FUNCTION @extschema@._inbox_due_retries(instances bigint[], at_most integer DEFAULT 100)
RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    now timestamptz := clock_timestamp();
BEGIN
    RETURN ARRAY(
        SELECT r.id
        FROM (
            SELECT d.id, greatest(at_most / count(*) OVER (), 1) AS share
            FROM (SELECT DISTINCT unnest(instances)) AS d (id)) AS i
        CROSS JOIN LATERAL (
            SELECT f.id, f.position FROM (
                SELECT o.id, o.position, o.next_attempt_at FROM @extschema@._inbox_retries o WHERE o.instance = i.id
                ORDER BY o.position, o.id LIMIT i.share) AS f
            WHERE f.next_attempt_at <= now
            UNION (
                SELECT o.id, o.position FROM @extschema@._inbox_retries_by_time o
                WHERE o.instance = i.id AND o.next_attempt_at <= now ORDER BY o.next_attempt_at LIMIT i.share)
            ORDER BY 2, 1 LIMIT i.share) AS r);
END $$;

-- Requeues retries. Those that the sequence rejects become dead letters. Expects their instances to be locked.
CREATE OR REPLACE FUNCTION @extschema@._inbox_requeue_all(declared @extschema@.sequence_type, retries bigint[])
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    retry   bigint;
    message @extschema@.sequenced_message;
    outcome text;
BEGIN
    FOREACH retry IN ARRAY retries LOOP
        -- Read the record again, because it can change although its instance is locked:
        --
        --     1. A has locked the instance, and has listed its retries.
        --     2. B gets a resend of one of them with another context. It deletes or replaces the record, and commits.
        --        In a sequence without lines (see _inbox_uses_lines()), B needs no lock of A's instance for that.
        --     3. A must leave that message alone, unless it is still a due retry.
        SELECT m.* INTO message FROM @extschema@.sequenced_message m WHERE m.id = retry;
        CONTINUE WHEN (message.state = 'FAILED' AND message.next_attempt_at <= clock_timestamp()) IS NOT TRUE;
        outcome := @extschema@._inbox_requeue(
            declared, @extschema@._inbox_lock_instance(message.sequence_instance_id), message);
        IF outcome <> 'requeued' THEN
            UPDATE @extschema@.sequenced_message m
                SET next_attempt_at = NULL, rejected = true, rejected_because = outcome
            WHERE m.id = retry;
            -- As a dead letter, the message may no longer hold back its successors.
            PERFORM @extschema@._inbox_message_has_passed(message.sequence_instance_id);
        END IF;
    END LOOP;
END $$;

-- Like _inbox_requeue_all(), but leaves out the messages that another transaction has locked or claimed. If it meets
-- one, it tries each half of the list separately. That needs fewer subtransactions than trying each message: above 64
-- in one transaction, every snapshot on the server gets slower. Locks the records without waiting.
CREATE OR REPLACE FUNCTION @extschema@._inbox_try_requeue(declared @extschema@.sequence_type, retries bigint[])
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    half        integer := cardinality(retries) / 2;
    old_timeout text;
BEGIN
    IF retries <> '{}' THEN
        -- Lock the records with NOWAIT instead of relying on lock_timeout. Waiting for a row takes two lock waits, and
        -- if the timeout fires between them, PostgreSQL reports a cancelled statement instead of lock_not_available.
        PERFORM FROM @extschema@.sequenced_message m WHERE m.id = ANY (retries) FOR UPDATE NOWAIT;
        old_timeout := @extschema@._inbox_set_lock_timeout('10ms');
        PERFORM @extschema@._inbox_requeue_all(declared, retries);
        PERFORM @extschema@._inbox_set_lock_timeout(old_timeout);
    END IF;
EXCEPTION
    WHEN lock_not_available THEN
        IF half > 0 THEN
            PERFORM @extschema@._inbox_try_requeue(declared, retries[:half]);
            PERFORM @extschema@._inbox_try_requeue(declared, retries[half + 1:]);
        END IF;
END $$;

-- Hands out a stored message: it counts as processed when this transaction commits. Returns its record, or NULL if
-- there is none. Expects the claim, and the instance to be locked. Locks the record.
--
--     with_time   whether a claim in the ring of claim tables records the time of processing. That of a plain
--                 consumer's retry always does, so that a late inbox_fail() sees that it is processed, and does not
--                 store it again
CREATE OR REPLACE FUNCTION @extschema@._inbox_hand_out(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, stored bigint, with_time boolean)
RETURNS @extschema@.sequenced_message
LANGUAGE plpgsql AS $$
DECLARE
    kind    text := CASE WHEN instance.id IS NULL THEN 'consumer' ELSE 'sequence' END;
    message @extschema@.sequenced_message;
    ignored text;     -- PERFORM would be a statement for the executor
BEGIN
    DELETE FROM @extschema@.sequenced_message m WHERE m.id = stored RETURNING m.* INTO message;
    IF FOUND THEN
        PERFORM @extschema@._inbox_mark_processed(
            declared, message.message_type, message.idempotence_id, message.created_at,
            with_time OR instance.id IS NULL AND message.state = 'FAILED');
        ignored := @extschema@._inbox_release_successors(declared, instance, message.position);
        ignored := @extschema@._inbox_count(kind, message.message_type, 'released');
        IF message.attempts > 0 THEN
            ignored := @extschema@._inbox_count(kind, message.message_type, 'retried');
        END IF;
    END IF;
    RETURN message;
END $$;

-- Raises the error for a caller who records the failure of a message that its own transaction has marked as processed.
-- That happens if the savepoint was set after the message was received. Answering false instead would lose the message:
-- after COMMIT it would count as processed, although its handler has failed.
CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_processed_here(message text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    RAISE object_not_in_prerequisite_state USING
        MESSAGE = format('this transaction itself has processed message "%s"', @extschema@._inbox_shorten(message)),
        DETAIL = 'It would count as processed after the commit, although its handler has failed.',
        HINT = 'Set the savepoint before the message is received. '
            'Roll back to it, or roll back everything, and then record the failure. '
            'After inbox_claim(), you can also call inbox_fail() or inbox_fail_attempt().';
END $$;

-- Stores a message as FAILED, with the attempts, errors and next_attempt_at that it brings. Expects the instance to be
-- locked, and the caller to have deleted the claim.
--
--     keeps_content   as in _inbox_store_message()
--     known           the record that it already has
CREATE OR REPLACE FUNCTION @extschema@._inbox_write_failure(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message,
    payload bytea, keeps_content boolean, known @extschema@.sequenced_message)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    stand record := @extschema@._inbox_place_failure(declared, instance, message, known);
BEGIN
    message.state := 'FAILED';
    message.sequence_instance_id := instance.id;
    message.position := stand.place;
    message.rejected_because := stand.rejected_because;
    message.next_attempt_at := CASE WHEN stand.rejected_because IS NULL THEN message.next_attempt_at END;
    IF known.invalid ->> 'consumer' <> declared.name THEN     -- another sequence has declared its type since
        message.invalid := known.invalid || jsonb_build_object('consumer', declared.name);
    END IF;
    PERFORM @extschema@._inbox_store_message(message, payload, keeps_content);
    IF instance.id IS NOT NULL THEN
        PERFORM @extschema@._inbox_end_lease(instance.id, NULL);
        PERFORM @extschema@._inbox_release_successors(declared, @extschema@._inbox_lock_instance(instance.id));
    END IF;
    IF @extschema@._inbox_uses_lines(declared) AND known.sequence_instance_id <> instance.id THEN
        -- The message was stored in another context before. Release the messages that waited for it there.
        PERFORM @extschema@._inbox_message_has_passed(known.sequence_instance_id);
    END IF;
    IF message.errors IS NOT NULL THEN
        PERFORM @extschema@._inbox_count(
            CASE WHEN instance.id IS NULL THEN 'consumer' ELSE 'sequence' END, message.message_type, 'failed');
    END IF;
END $$;

-- Locks the instance of a stored message, settles its INCOMING messages, and reads the message after that. For a plain
-- consumer, it only reads the message, and the declaration and the instance are NULL.
--
--     settles_all   whether it also settles a backlog of more than 100 messages
--     message       the record with an empty payload, or NULL if it is gone
CREATE OR REPLACE FUNCTION @extschema@._inbox_open_message(
    stored bigint, settles_all boolean DEFAULT true, OUT declared @extschema@.sequence_type,
    OUT instance @extschema@.sequence_instance, OUT message @extschema@.sequenced_message)
LANGUAGE plpgsql AS $$
BEGIN
    IF stored IS NULL THEN
        PERFORM @extschema@._inbox_check_text('message_id', NULL, 20);
    END IF;
    LOOP
        SELECT m.* INTO message FROM @extschema@.sequenced_message m WHERE m.id = stored;
        -- Stop once the message is in the instance that we have locked. A resend can move it to another during the
        -- wait.
        EXIT WHEN message.sequence_instance_id IS NOT DISTINCT FROM instance.id;
        instance := @extschema@._inbox_lock_instance(message.sequence_instance_id);
        declared := @extschema@._inbox_declaration(instance.name);
        instance := coalesce(@extschema@._inbox_settle_few(declared, instance),
            CASE WHEN settles_all THEN @extschema@._inbox_settle(declared, instance) ELSE instance END);
    END LOOP;
    -- Empty the payload, because returning the row would read all of it from TOAST. NULL stays NULL.
    message.payload := substring(message.payload FOR 0);
END $$;
