-- Dispatches on the ordering. Code that handles a message calls these functions, and they call the implementation in
-- arrival.sql, conditions.sql or position.sql.
--
-- A record is a stored message's row in sequenced_message. The line of a context is its stored messages, and a
-- message's place is where it stands among them. To release a WAITING message is to make it READY.

CREATE OR REPLACE FUNCTION @extschema@._inbox_has_positions(declared @extschema@.sequence_type) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$ SELECT (declared).ordering IS NOT DISTINCT FROM 'position' $$;

-- Whether a failed message holds others back merely by being stored in their instance. If so, a caller that deletes the
-- failure, or moves it to another instance, must release the messages that waited behind it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_uses_lines(declared @extschema@.sequence_type) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
SELECT (declared).ordering = 'arrival' OR @extschema@._inbox_conditions_have_line(declared) $$;

-- Prepares an instance for a message that will be stored in it. With arrival ordering, this reopens a closed instance.
-- With position ordering, it saves the start position that _inbox_decide() may have chosen. Expects the instance to be
-- locked.
CREATE OR REPLACE FUNCTION @extschema@._inbox_open_line(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance)
RETURNS @extschema@.sequence_instance
LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE declared.ordering
        WHEN 'arrival' THEN @extschema@._inbox_reopen(declared, instance)
        WHEN 'position' THEN @extschema@._inbox_position_save_start(declared, instance)
        ELSE instance
    END;
END $$;

-- Whether a message that has to wait can run once the READY and WAITING messages of its instance are processed. An
-- instance that has expired or was closed by an operator normally rejects a message that has to wait. But it accepts
-- one for which this returns true, because that message has arrived in order: its predecessors were only stored instead
-- of handled, as during a pause. Expects the instance to be locked.
CREATE OR REPLACE FUNCTION @extschema@._inbox_follows_stored(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, type text, key text, place bigint)
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN @extschema@._inbox_stores(instance.id, 'READY') AND CASE declared.ordering
        WHEN 'conditions' THEN @extschema@._inbox_conditions_follow_stored(declared, instance.id, type, key)
        WHEN 'position' THEN @extschema@._inbox_position_follows_stored(declared, instance, place)
        ELSE false
    END;
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_ended_reason(wait text) RETURNS text
LANGUAGE sql IMMUTABLE RETURN 'the sequence instance has already ended, and the message ' || wait;

-- Decides whether a message may run. Expects the instance to be locked.
--
--     instance           is returned with the position at which the context starts, if this message decides that.
--                        _inbox_open_line() saves it
--     place              the message's position. With arrival ordering, NULL becomes the end of the line
--     decision           'process', 'buffered' or 'rejected'
--     reason             why the message cannot run
--     rejected_because   the value for the column of that name in its record
CREATE OR REPLACE FUNCTION @extschema@._inbox_decide(
    declared @extschema@.sequence_type, INOUT instance @extschema@.sequence_instance, type text, key text,
    INOUT place bigint, OUT decision text, OUT reason text, OUT rejected_because text)
LANGUAGE plpgsql AS $$
BEGIN
    CASE declared.ordering
    WHEN 'arrival' THEN
        place := coalesce(place, @extschema@._inbox_end_of_line(instance.id));
        IF place > 1 AND instance.state = 'OPEN'
            AND (@extschema@._inbox_first_in_line(declared, instance.id)).place < place
        THEN
            reason := 'waits for an earlier message of its context';
        END IF;
    WHEN 'conditions' THEN
        reason := @extschema@._inbox_conditions_blocker(declared, instance.id, type, key);
    WHEN 'position' THEN
        IF place > instance.next_position THEN
            instance := @extschema@._inbox_position_start(declared, instance, place);
        END IF;
        reason := @extschema@._inbox_position_conflict(declared, instance, type, key, place);
        IF reason IS NOT NULL THEN
            rejected_because := 'position_taken';
        ELSIF place > instance.next_position THEN
            reason := format('waits for position %s', instance.next_position);
        END IF;
    END CASE;

    IF reason IS NULL OR @extschema@._inbox_is_recording(declared) THEN
        decision := 'process';
        reason := NULL;
    ELSIF rejected_because IS NOT NULL THEN
        decision := 'rejected';
    ELSIF @extschema@._inbox_was_cut_off(instance)
        AND NOT @extschema@._inbox_follows_stored(declared, instance, type, key, place)
    THEN
        decision := 'rejected';
        rejected_because := 'instance_ended';
        reason := @extschema@._inbox_ended_reason(reason);
    ELSE
        decision := 'buffered';
    END IF;
END $$;

-- Returns the place of a failed message, and the reason if its sequence rejects it. With arrival ordering, it also
-- reopens the instance if later messages must wait for this one.
--
--     known   the record that the message already has
CREATE OR REPLACE FUNCTION @extschema@._inbox_place_failure(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message,
    known @extschema@.sequenced_message, OUT place bigint, OUT rejected_because text)
LANGUAGE plpgsql AS $$
BEGIN
    IF declared.ordering = 'position' THEN
        SELECT p.* INTO place, rejected_because
        FROM @extschema@._inbox_position_of_failure(declared, instance, message, known) AS p;
    ELSIF declared.ordering = 'arrival' THEN
        place := coalesce(
            CASE WHEN known.sequence_instance_id = instance.id THEN known.position END,
            @extschema@._inbox_end_of_line(instance.id));
        IF message.next_attempt_at IS NOT NULL OR declared.on_failure = 'block' THEN
            PERFORM @extschema@._inbox_reopen(declared, instance);
        END IF;
    END IF;
END $$;

-- Whether a rejected message can take its position now, because no other message has it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_place_is_free(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, message @extschema@.sequenced_message)
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN declared.ordering <> 'position'
        OR @extschema@._inbox_position_conflict(
            declared, instance, message.message_type, message.idempotence_id, message.position) IS NULL;
END $$;

-- Returns the waiting messages of an instance that may run now.
CREATE OR REPLACE FUNCTION @extschema@._inbox_releasable(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, is_recording boolean)
RETURNS bigint[]
LANGUAGE sql AS $$
SELECT CASE (declared).ordering
    WHEN 'arrival' THEN (@extschema@._inbox_first_in_line(declared, (instance).id)).releasable
    WHEN 'conditions' THEN @extschema@._inbox_conditions_releasable(declared, (instance).id, is_recording)
    WHEN 'position' THEN @extschema@._inbox_position_releasable(instance)
END $$;

-- Whether an instance is complete, and can be closed. A caller who knows that it stores no message passes false for
-- has_stored, which saves queries.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_complete(
    declared @extschema@.sequence_type, instance bigint, has_stored boolean DEFAULT true)
RETURNS boolean
LANGUAGE sql AS $$
SELECT CASE (declared).ordering
    WHEN 'arrival' THEN NOT has_stored OR @extschema@._inbox_arrival_is_complete(declared, instance)
    WHEN 'conditions' THEN @extschema@._inbox_conditions_are_complete(declared, instance, has_stored)
    WHEN 'position' THEN @extschema@._inbox_position_is_complete(declared, instance)
END $$;

-- Returns what the waiting messages of these types wait for. Views call this, and it would run with the search_path of
-- whoever reads them, so it sets its own.
CREATE OR REPLACE FUNCTION @extschema@._inbox_waits_for(instance bigint, types text[]) RETURNS text[]
LANGUAGE plpgsql STABLE SET search_path FROM CURRENT AS $$
DECLARE
    declared @extschema@.sequence_type;
BEGIN
    SELECT s.* INTO declared FROM @extschema@.sequence_instance i JOIN @extschema@.sequence_type s ON s.name = i.name
    WHERE i.id = instance;
    RETURN CASE declared.ordering
        WHEN 'arrival' THEN nullif(
            ARRAY['message ' || (@extschema@._inbox_first_in_line(declared, instance)).id], '{NULL}')
        WHEN 'conditions' THEN @extschema@._inbox_conditions_wait_for(declared, instance, types)
    END;
END $$;

-- Whether skipping a message of this type can release others. With conditions, the first skipped message of a type
-- satisfies every condition that names the type, so skipping a second one releases nothing. This looks for such an
-- earlier one among at most 20 skipped messages, which is much cheaper than checking all WAITING messages.
-- Access: operator.
CREATE OR REPLACE FUNCTION @extschema@._inbox_skip_may_release(
    declared @extschema@.sequence_type, instance bigint, type text)
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN declared.ordering <> 'conditions' OR @extschema@._inbox_conditions_have_line(declared) OR type NOT IN (
        SELECT m.message_type FROM @extschema@.sequenced_message m
        WHERE m.sequence_instance_id = instance AND m.state = 'SKIPPED' LIMIT 20);
END $$;

-- Turns the waiting messages of an instance that has ended into dead letters. Expects the instance to be locked, and
-- locks their claims and records.
CREATE OR REPLACE FUNCTION @extschema@._inbox_reject_waiting(
    declared @extschema@.sequence_type, instance bigint, reason text)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now     timestamptz := clock_timestamp();
    waiting record;
BEGIN
    FOR waiting IN
        SELECT m.message_type AS type, m.idempotence_id AS key
        FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = instance AND m.state = 'WAITING'
    LOOP
        PERFORM @extschema@._inbox_delete_claim(declared, waiting.type, waiting.key, instance);
    END LOOP;
    UPDATE @extschema@.sequenced_message m SET
        state = 'FAILED', rejected = true, rejected_because = 'instance_ended',
        last_error = coalesce(m.last_error, reason),
        next_attempt_at = NULL, state_changed_at = now, leased_until = NULL, leased_alone = false
    WHERE m.sequence_instance_id = instance AND m.state = 'WAITING';
END $$;

-- Call this whenever a message stops holding others back, for example because it was processed or skipped. Marks the
-- messages that waited for it as READY, or closes the instance if it is complete. Returns whether the instance has a
-- READY message. Expects the instance to be locked.
--
--     processed     the position that was just processed, if any
--     may_release   false if the caller knows that no message waits for this one
CREATE OR REPLACE FUNCTION @extschema@._inbox_release_successors(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance, processed bigint DEFAULT NULL,
    may_release boolean DEFAULT true)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    has_stored boolean := instance.id IS NOT NULL AND @extschema@._inbox_stores(instance.id);
    ready      bigint[];
BEGIN
    IF instance.id IS NULL THEN
        RETURN false;
    ELSIF declared.ordering = 'position' THEN
        instance := @extschema@._inbox_advance(declared, instance, processed, has_stored);
    END IF;
    IF has_stored AND may_release THEN
        ready := @extschema@._inbox_releasable(declared, instance, @extschema@._inbox_is_recording(declared));
    END IF;
    IF ready <> '{}' THEN
        PERFORM @extschema@._inbox_mark_ready(ARRAY[instance.id], ready, declared.ordering = 'arrival'
            OR cardinality(ready) = 1 AND NOT @extschema@._inbox_stores(instance.id, 'READY'));
        RETURN true;
    ELSIF has_stored AND @extschema@._inbox_stores(instance.id, 'READY') THEN
        PERFORM @extschema@._inbox_promote_heads(ARRAY[instance.id]);
        RETURN true;
    ELSIF instance.state = 'OPEN' AND @extschema@._inbox_is_complete(declared, instance.id, has_stored) THEN
        PERFORM @extschema@._inbox_close_instances(declared, ARRAY[instance.id]);
    ELSIF has_stored AND declared.ordering <> 'arrival' AND @extschema@._inbox_was_cut_off(instance) THEN
        -- The stored predecessor of the waiting messages has failed (see _inbox_follows_stored). The instance has
        -- already ended and will not expire again, so they would wait for ever.
        PERFORM @extschema@._inbox_reject_waiting(
            declared, instance.id, @extschema@._inbox_ended_reason('waits for one that has failed'));
    END IF;
    RETURN false;
END $$;

-- Applies a changed declaration to a locked instance. If on_failure has become 'block', a dead letter holds back its
-- line again, so a closed arrival instance is reopened.
-- Access: operator.
CREATE OR REPLACE FUNCTION @extschema@._inbox_reconsider(
    declared @extschema@.sequence_type, instance @extschema@.sequence_instance)
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF declared.ordering = 'arrival' AND NOT @extschema@._inbox_arrival_is_complete(declared, instance.id) THEN
        instance := @extschema@._inbox_reopen(declared, instance);
    END IF;
    PERFORM @extschema@._inbox_release_successors(declared, instance);
END $$;

-- Ends an open instance. Its waiting messages become dead letters. Those that are READY can still be handed out.
-- Expects the instance to be locked.
-- Access: operator.
CREATE OR REPLACE FUNCTION @extschema@._inbox_end_instance(
    declared @extschema@.sequence_type, instance bigint, new_state text, by_operator boolean, reason text)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now    timestamptz := clock_timestamp();
    -- The retain_until of a stream's open instance is infinite, so it needs a real date now.
    expiry timestamptz := now + declared.retention;
BEGIN
    PERFORM @extschema@._inbox_reject_waiting(declared, instance, reason);
    IF declared.ordering = 'arrival' THEN     -- failed messages hold nothing back any more
        UPDATE @extschema@.sequenced_message m SET position = NULL
        WHERE m.sequence_instance_id = instance AND m.state <> 'READY';
    END IF;
    UPDATE @extschema@.sequence_instance i SET
        state = new_state, closed_at = now, closed_by_operator = by_operator,
        retain_until = CASE i.retain_until WHEN 'infinity' THEN expiry ELSE i.retain_until END,
        retained_for = CASE i.retain_until WHEN 'infinity' THEN declared.retention ELSE i.retained_for END
    WHERE i.id = instance;
END $$;

-- Plans the new messages of a batch that set-based steps can handle. Those that the plan leaves out go through single
-- calls, so an ordering need not plan any.
--
--     fresh          the subscripts of the new messages
--     will_process   whether the caller runs those that may run
--     may_store      whether the plan may have messages that must be stored
--     are_incoming   whether they are the first INCOMING ones of their instances. No other message may pass those
--     ns             the subscripts of the planned messages
--     states         for each of them: PROCESSED, READY or WAITING
--     places         for each of them, its place
CREATE OR REPLACE FUNCTION @extschema@._inbox_plan_batch(
    declared @extschema@.sequence_type, instances bigint[], types text[], positions bigint[], fresh integer[],
    will_process boolean, may_store boolean, are_incoming boolean, OUT ns integer[], OUT states text[],
    OUT places bigint[])
LANGUAGE plpgsql AS $$
BEGIN
    SELECT array_agg(p.n), array_agg(p.state), array_agg(p.place) INTO ns, states, places
    FROM (
        SELECT * FROM @extschema@._inbox_arrival_plan(declared, instances, fresh, will_process, are_incoming)
        WHERE declared.ordering = 'arrival'
        UNION ALL
        SELECT * FROM @extschema@._inbox_conditions_plan(declared, instances, types, fresh, will_process)
        WHERE declared.ordering = 'conditions'
        UNION ALL
        SELECT * FROM @extschema@._inbox_position_plan(instances, positions, fresh, will_process, are_incoming)
        WHERE declared.ordering = 'position'
        UNION ALL
        SELECT unnest(fresh), CASE WHEN will_process THEN 'PROCESSED' ELSE 'READY' END, NULL
        WHERE declared.name IS NULL) AS p
    WHERE may_store OR p.state = 'PROCESSED';
END $$;

-- Of the instances in which a batch has processed messages, returns those that are complete now. An instance of a
-- stream is never returned.
CREATE OR REPLACE FUNCTION @extschema@._inbox_completed_by_batch(declared @extschema@.sequence_type, instances bigint[])
RETURNS bigint[]
LANGUAGE plpgsql AS $$
BEGIN
    IF declared.ordering = 'conditions' THEN
        RETURN @extschema@._inbox_conditions_completed(declared, instances);
    ELSIF declared.required_types = '{}' THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(
        SELECT i.id FROM (SELECT DISTINCT unnest(instances) OFFSET 0) AS i (id)
        WHERE @extschema@._inbox_position_is_complete(declared, i.id));
END $$;
