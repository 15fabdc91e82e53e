-- Handing out stored messages.

-- Gives the caller the claim of a stored message. Only a failed message has none: here its claim is taken first, and
-- then its record is read again. Returns false if the message was skipped, or if another transaction has claimed it in
-- the meantime.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_stored(message @extschema@.sequenced_message) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF message.state <> 'FAILED' THEN
        RETURN message.state <> 'SKIPPED';
    ELSIF NOT @extschema@._inbox_insert_claim(message.message_type, message.idempotence_id, message.sequence_instance_id) THEN
        RETURN false;
    END IF;

    PERFORM FROM @extschema@.sequenced_message m
    WHERE m.id = message.id AND m.sequence_instance_id IS NOT DISTINCT FROM message.sequence_instance_id
    FOR UPDATE;         -- raises 40001 if the record was deleted after this transaction's snapshot
    IF NOT FOUND THEN
        PERFORM @extschema@._inbox_delete_claim(message.message_type, message.idempotence_id, message.sequence_instance_id);
        RETURN false;
    END IF;
    RETURN true;
END $$;

-- Marks a failed message as READY, or as WAITING if a predecessor is missing. Returns false if the sequence does not
-- accept it any more, and NULL if another transaction has claimed it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_requeue(instance @extschema@.sequence_instance, message @extschema@.sequenced_message)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    now      timestamptz := clock_timestamp();
    declared record;
    decision text;
BEGIN
    IF message.rejected AND message.position IS NULL AND instance.next_position IS NOT NULL THEN
        RETURN false;     -- its place is unknown until it is sent again
    ELSIF NOT @extschema@._inbox_claim_stored(message) THEN
        RETURN NULL;
    END IF;

    SELECT t.release_condition, t.predecessors, s.recording_until INTO declared
    FROM @extschema@.sequence_message_type t
    JOIN @extschema@.sequence_type s ON s.name = t.sequence_name
    WHERE t.message_type = message.message_type AND s.name = instance.name;
    IF FOUND THEN
        decision := (@extschema@._inbox_decide(
            instance, message.message_type, message.idempotence_id, message.position,
            declared.release_condition, declared.predecessors, declared.recording_until)).decision;
    END IF;
    IF coalesce(decision, 'rejected') = 'rejected' THEN     -- NULL: its type is not declared
        PERFORM @extschema@._inbox_delete_claim(message.message_type, message.idempotence_id, instance.id);
        RETURN false;
    ELSIF decision = 'buffered' THEN
        UPDATE @extschema@.sequenced_message m
        SET state = 'WAITING', next_attempt_at = NULL, rejected = false, state_changed_at = now
        WHERE m.id = message.id;
        PERFORM @extschema@._inbox_reopen(instance);
    ELSE
        PERFORM @extschema@._inbox_mark_ready(instance.id, ARRAY[message.id]);
    END IF;
    RETURN true;
END $$;

-- Does the same without waiting for a transaction that has the message in flight.
CREATE OR REPLACE FUNCTION @extschema@._inbox_try_requeue(instance @extschema@.sequence_instance, message @extschema@.sequenced_message)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    old_timeout text;
    is_requeued boolean;
BEGIN
    old_timeout := @extschema@._inbox_set_lock_timeout('10ms');
    is_requeued := @extschema@._inbox_requeue(instance, message);
    PERFORM @extschema@._inbox_set_lock_timeout(old_timeout);
    RETURN is_requeued;
EXCEPTION
    WHEN lock_not_available THEN
        RETURN NULL;
END $$;

-- Requeues the failed messages of a locked instance that are due. Returns whether any of them has changed.
CREATE OR REPLACE FUNCTION @extschema@._inbox_requeue_due(instance @extschema@.sequence_instance) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    now         timestamptz := clock_timestamp();
    message     @extschema@.sequenced_message;
    is_requeued boolean;
    is_changed  boolean := false;
BEGIN
    FOR message IN
        SELECT m.* FROM @extschema@.sequenced_message m
        WHERE m.sequence_instance_id = instance.id AND m.state = 'FAILED' AND m.next_attempt_at <= now
        ORDER BY m.position, m.created_at
    LOOP
        is_requeued := @extschema@._inbox_try_requeue(instance, message);
        IF NOT is_requeued THEN
            UPDATE @extschema@.sequenced_message m SET next_attempt_at = NULL, rejected = true WHERE m.id = message.id;
        END IF;
        is_changed := is_changed OR is_requeued IS NOT NULL;
    END LOOP;
    RETURN is_changed;
END $$;

-- Hands out the first READY message of a locked instance and marks it as processed. Returns NULL if there is none.
CREATE OR REPLACE FUNCTION @extschema@._inbox_hand_out(instance @extschema@.sequence_instance)
RETURNS @extschema@.sequenced_message
LANGUAGE plpgsql AS $$
DECLARE
    message @extschema@.sequenced_message;
BEGIN
    DELETE FROM @extschema@.sequenced_message m
    WHERE m.id = (
        SELECT o.id FROM @extschema@.sequenced_message o
        WHERE o.sequence_instance_id = instance.id AND o.state = 'READY'
        ORDER BY o.position, o.created_at
        LIMIT 1)
    RETURNING m.* INTO message;
    IF FOUND THEN
        PERFORM @extschema@._inbox_mark_processed(message.message_type, message.idempotence_id, instance.id);
        PERFORM @extschema@._inbox_release_successors(instance, message.position);
    END IF;
    RETURN message;
END $$;

-- Hands out a plain consumer's message that is due. Returns NULL if another transaction has it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_hand_out_plain(message_id bigint) RETURNS @extschema@.sequenced_message
LANGUAGE plpgsql AS $$
DECLARE
    now     timestamptz := clock_timestamp();
    message @extschema@.sequenced_message;
BEGIN
    -- Another transaction may have given the message up, or postponed it, since the caller found it.
    SELECT m.* INTO message
    FROM @extschema@.sequenced_message m
    WHERE m.id = message_id AND m.next_attempt_at <= now
    FOR UPDATE SKIP LOCKED;
    IF NOT FOUND OR NOT @extschema@._inbox_claim_stored(message) THEN
        RETURN NULL;
    END IF;
    DELETE FROM @extschema@.sequenced_message m WHERE m.id = message.id;
    PERFORM @extschema@._inbox_mark_processed(message.message_type, message.idempotence_id, NULL);
    RETURN message;
END $$;

-- Hands out a message of any instance or plain consumer, without waiting for another transaction. If a candidate has
-- nothing to hand out, the inner block is rolled back. So no lock on it remains while the message of another one is processed.
CREATE OR REPLACE FUNCTION @extschema@._inbox_sweep(consumers text[]) RETURNS @extschema@.sequenced_message
LANGUAGE plpgsql AS $$
DECLARE
    now         timestamptz := clock_timestamp();
    types       text[];
    candidate   record;
    seen        bigint[] := '{}';
    is_changed  boolean;
    changed     bigint[] := '{}';
    instance    @extschema@.sequence_instance;
    message     @extschema@.sequenced_message;
    old_timeout text;
BEGIN
    IF consumers IS NOT NULL THEN
        types := ARRAY(
            SELECT unnest(consumers)
            UNION SELECT t.message_type FROM @extschema@.sequence_message_type t WHERE t.sequence_name = ANY (consumers));
    ELSE
        types := ARRAY(
            WITH RECURSIVE type (name) AS (
                SELECT min(m.message_type) FROM @extschema@.sequenced_message m WHERE m.next_attempt_at IS NOT NULL
                UNION ALL
                SELECT (
                    SELECT min(m.message_type) FROM @extschema@.sequenced_message m
                    WHERE m.next_attempt_at IS NOT NULL AND m.message_type > t.name)
                FROM type t WHERE t.name IS NOT NULL)
            SELECT t.name FROM type t);
    END IF;

    -- The index has the messages of each type in their order. The type with the oldest message comes first.
    FOR candidate IN
        SELECT m.id, m.instance
        FROM (
            SELECT name, (SELECT min(m.next_attempt_at) FROM @extschema@.sequenced_message m WHERE m.message_type = name) AS due
            FROM unnest(types) AS name
            ORDER BY due) AS t
        CROSS JOIN LATERAL (
            SELECT m.id, m.sequence_instance_id AS instance
            FROM @extschema@.sequenced_message m
            WHERE m.message_type = t.name AND m.next_attempt_at <= now
            ORDER BY m.next_attempt_at
            OFFSET 0) AS m      -- a join would lose the order
        WHERE consumers IS NULL OR t.name = ANY (consumers) AND m.instance IS NULL
            OR (SELECT i.name FROM @extschema@.sequence_instance i WHERE i.id = m.instance) = ANY (consumers)
    LOOP
        CONTINUE WHEN candidate.instance = ANY (seen);
        is_changed := false;
        BEGIN
            old_timeout := @extschema@._inbox_set_lock_timeout('10ms');
            IF candidate.instance IS NULL THEN
                message := @extschema@._inbox_hand_out_plain(candidate.id);
            ELSE
                PERFORM FROM @extschema@.sequence_instance i WHERE i.id = candidate.instance FOR NO KEY UPDATE NOWAIT;
                instance := @extschema@._inbox_lock_instance(candidate.instance);
                is_changed := @extschema@._inbox_requeue_due(instance);
                message := @extschema@._inbox_hand_out(instance);
            END IF;
            IF message.id IS NULL THEN
                RAISE lock_not_available;
            END IF;
            PERFORM @extschema@._inbox_set_lock_timeout(old_timeout);
            RETURN message;
        EXCEPTION
            WHEN lock_not_available THEN
                NULL;
        END;
        seen := seen || candidate.instance;
        IF is_changed THEN
            changed := changed || candidate.instance;
        END IF;
    END LOOP;

    -- There is nothing to process. So the messages whose turn has not come can change to WAITING now, or to dead letters.
    FOR instance IN
        SELECT i.* FROM @extschema@.sequence_instance i WHERE i.id = ANY (changed) FOR NO KEY UPDATE SKIP LOCKED
    LOOP
        PERFORM @extschema@._inbox_requeue_due(@extschema@._inbox_lock_instance(instance.id));
    END LOOP;
    RETURN NULL;
END $$;

-- Without sorting, it reads due messages through an index and stops at the first one.
CREATE OR REPLACE FUNCTION @extschema@.inbox_next(instance bigint DEFAULT NULL, consumers text[] DEFAULT NULL)
RETURNS TABLE (
    message_id bigint, sequence_instance_id bigint, sequence_name text, context_id text, message_type text,
    idempotence_id text, "position" bigint, attempts integer, payload bytea, message_key bytea, headers jsonb,
    buffered_at timestamptz, released boolean)
LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_sort TO off AS $$
#variable_conflict use_column
DECLARE
    has_failed boolean;
    kind       text;
    home       @extschema@.sequence_instance;
    message    @extschema@.sequenced_message;
BEGIN
    PERFORM @extschema@._inbox_check_limit('consumers', cardinality(consumers), 1000, 'names');
    IF instance IS NULL THEN
        message := @extschema@._inbox_sweep(consumers);
        SELECT i.* INTO home FROM @extschema@.sequence_instance i WHERE i.id = message.sequence_instance_id;
    ELSE
        has_failed := @extschema@._inbox_stores(instance, 'FAILED');
        IF NOT has_failed AND NOT @extschema@._inbox_stores(instance, 'READY') THEN
            RETURN;
        END IF;
        home := @extschema@._inbox_lock_instance(instance);
        IF NOT home.name = ANY (consumers) THEN
            RETURN;
        ELSIF has_failed THEN
            PERFORM @extschema@._inbox_requeue_due(home);
        END IF;
        message := @extschema@._inbox_hand_out(home);
    END IF;

    IF message.id IS NOT NULL THEN
        -- Tells inbox_fail_message() until the transaction ends, or goes back to an earlier savepoint.
        PERFORM set_config('inbox.handed_out', concat_ws(',', current_setting('inbox.handed_out', true), message.id), true);
        kind := CASE WHEN home.id IS NULL THEN 'consumer' ELSE 'sequence' END;
        PERFORM @extschema@._inbox_count(kind, message.message_type, 'released');
        IF message.attempts > 0 THEN
            PERFORM @extschema@._inbox_count(kind, message.message_type, 'retried');
        END IF;
        RETURN QUERY SELECT
            message.id, home.id, home.name, home.context_id, message.message_type, message.idempotence_id,
            message.position, message.attempts, message.payload, message.message_key, message.headers,
            message.created_at, @extschema@._inbox_stores(home.id, 'READY');
    END IF;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_next IS
    'hands out the next stored message that can be processed now, and marks it as processed in this transaction';
