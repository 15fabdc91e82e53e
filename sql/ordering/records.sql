-- The records of stored messages, in sequenced_message. A message that is not stored yet is passed as such a row
-- without an id. Its payload is a separate argument, because PL/pgSQL copies a row at each call.

-- The next_attempt_at of a READY or INCOMING message is backdated by this much, so that a clock that is set back cannot
-- hide it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_backdating() RETURNS interval
LANGUAGE sql IMMUTABLE RETURN interval '100 years';

-- Since when a message is really due.
CREATE OR REPLACE FUNCTION @extschema@._inbox_due_at(
    state text, next_attempt_at timestamptz, state_changed_at timestamptz)
RETURNS timestamptz
LANGUAGE sql IMMUTABLE RETURN CASE WHEN state IN ('READY', 'INCOMING') THEN state_changed_at ELSE next_attempt_at END;

CREATE OR REPLACE FUNCTION @extschema@._inbox_new_message(
    type text, key text, place bigint, message_key bytea, headers jsonb)
RETURNS @extschema@.sequenced_message
LANGUAGE plpgsql AS $$
DECLARE
    message @extschema@.sequenced_message;
BEGIN
    message.message_type := type;
    message.idempotence_id := key;
    message.position := place;
    message.message_key := message_key;
    message.headers := headers;
    RETURN message;
END $$;

-- Returns a stored message without its content, which then need not be written again.
CREATE OR REPLACE FUNCTION @extschema@._inbox_without_content(stored @extschema@.sequenced_message)
RETURNS @extschema@.sequenced_message
LANGUAGE sql AS $$
SELECT @extschema@._inbox_new_message((stored).message_type, (stored).idempotence_id, (stored).position, NULL, NULL) $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_find_message(type text, key text, is_plain boolean)
RETURNS @extschema@.sequenced_message
LANGUAGE plpgsql AS $$
DECLARE
    message @extschema@.sequenced_message;
BEGIN
    SELECT m.* INTO message FROM @extschema@.sequenced_message m
    WHERE m.message_type = type AND m.idempotence_id = key AND (m.sequence_instance_id IS NULL) = is_plain;
    RETURN message;
END $$;

-- Announces that these instances have READY messages.
CREATE OR REPLACE FUNCTION @extschema@._inbox_notify(instances bigint[]) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF @extschema@._inbox_read_setting('notify')::boolean THEN
        PERFORM pg_notify('sequential_inbox', i.id::text) FROM unnest(instances) AS i (id) WHERE i.id IS NOT NULL;
    END IF;
END $$;

-- Stores a message in its state. A message that has failed before keeps its record, with its attempts.
CREATE OR REPLACE FUNCTION @extschema@._inbox_store_message(message @extschema@.sequenced_message, new_payload bytea)
RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    now    timestamptz := clock_timestamp();
    due    timestamptz := CASE
        WHEN message.state IN ('READY', 'INCOMING') THEN now - @extschema@._inbox_backdating()
    END;
    stored bigint;
BEGIN
    PERFORM @extschema@._inbox_check_content(new_payload, message.message_key, message.headers);
    INSERT INTO @extschema@.sequenced_message AS m
        (message_type, idempotence_id, sequence_instance_id, position, state, rejected, rejected_because, last_error,
         next_attempt_at, state_changed_at, payload, message_key, headers, label, is_tombstone)
    VALUES
        (message.message_type, message.idempotence_id, message.sequence_instance_id, message.position, message.state,
         message.rejected_because IS NOT NULL, message.rejected_because, message.last_error,
         due, now, new_payload, message.message_key, message.headers, message.label, message.is_tombstone IS TRUE)
    ON CONFLICT (message_type, idempotence_id, (sequence_instance_id IS NULL)) DO UPDATE SET
        sequence_instance_id = EXCLUDED.sequence_instance_id,
        created_at = CASE WHEN m.sequence_instance_id <> EXCLUDED.sequence_instance_id THEN now ELSE m.created_at END,
        position = EXCLUDED.position,
        state = EXCLUDED.state,
        rejected = EXCLUDED.rejected,
        rejected_because = EXCLUDED.rejected_because,
        last_error = coalesce(EXCLUDED.last_error, m.last_error),
        next_attempt_at = EXCLUDED.next_attempt_at,
        state_changed_at = EXCLUDED.state_changed_at,
        payload = EXCLUDED.payload,
        message_key = EXCLUDED.message_key,
        headers = EXCLUDED.headers,
        label = coalesce(EXCLUDED.label, m.label),
        is_tombstone = EXCLUDED.is_tombstone,
        invalid = NULL, leased_until = NULL, leased_alone = false
    RETURNING m.id INTO stored;
    IF due IS NOT NULL THEN
        PERFORM @extschema@._inbox_notify(ARRAY[message.sequence_instance_id]);
    END IF;
    RETURN stored;
END $$;

-- A poll writes its lease only into the first and the last message of a run. This view has the last ones, whose leases
-- also cover the WAITING messages before them.
CREATE OR REPLACE VIEW @extschema@._inbox_run_end AS
SELECT m.sequence_instance_id AS instance, m.position, m.leased_until FROM @extschema@.sequenced_message m
WHERE m.leased_until IS NOT NULL AND (m.state = 'WAITING') IS TRUE;
COMMENT ON VIEW @extschema@._inbox_run_end IS 'internal';

-- If a skipped message is the end of a leased run, its predecessor becomes the end. Otherwise the rest of the run would
-- lose its lease.
CREATE OR REPLACE FUNCTION @extschema@._inbox_move_run_end(message @extschema@.sequenced_message) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF message.state = 'WAITING' AND message.leased_until IS NOT NULL THEN
        UPDATE @extschema@.sequenced_message m SET leased_until = message.leased_until
        WHERE m.leased_until IS NULL AND m.id = (
            SELECT o.id FROM @extschema@.sequenced_message o
            WHERE o.sequence_instance_id = message.sequence_instance_id AND o.state = 'WAITING'
              AND o.position < message.position
            ORDER BY o.position DESC LIMIT 1);
    END IF;
END $$;

-- Ends the lease of a context, so that the next poll starts again at its first message.
CREATE OR REPLACE FUNCTION @extschema@._inbox_clear_leases(instance bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    UPDATE @extschema@.sequenced_message m SET leased_until = NULL, leased_alone = false
    WHERE m.sequence_instance_id = instance AND m.leased_until IS NOT NULL;
END $$;

-- Stores a message as FAILED, with its attempts, last_error and next_attempt_at. A NULL in its content keeps what is
-- stored.
CREATE OR REPLACE FUNCTION @extschema@._inbox_store_failure(message @extschema@.sequenced_message, new_payload bytea)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now     timestamptz := clock_timestamp();
    failure jsonb := jsonb_build_array(jsonb_build_object('at', now, 'error', left(message.last_error, 2000)));
BEGIN
    INSERT INTO @extschema@.sequenced_message AS m
        (message_type, idempotence_id, sequence_instance_id, position, state, rejected, rejected_because, attempts,
            last_error, errors,
         next_attempt_at, state_changed_at, payload, message_key, headers, label, is_tombstone, invalid)
    VALUES
        (message.message_type, message.idempotence_id, message.sequence_instance_id, message.position, 'FAILED',
         message.rejected_because IS NOT NULL, message.rejected_because, message.attempts,
         left(message.last_error, 1000000), failure,
         message.next_attempt_at, now, new_payload, message.message_key, message.headers, message.label,
         message.is_tombstone IS TRUE, message.invalid)
    ON CONFLICT (message_type, idempotence_id, (sequence_instance_id IS NULL)) DO UPDATE SET
        sequence_instance_id = EXCLUDED.sequence_instance_id,
        created_at = CASE WHEN m.sequence_instance_id <> EXCLUDED.sequence_instance_id THEN now ELSE m.created_at END,
        position = EXCLUDED.position,
        state = EXCLUDED.state,
        rejected = EXCLUDED.rejected,
        rejected_because = EXCLUDED.rejected_because,
        attempts = EXCLUDED.attempts,
        last_error = EXCLUDED.last_error,
        errors = (EXCLUDED.errors || m.errors) - 10,
        next_attempt_at = EXCLUDED.next_attempt_at,
        state_changed_at = EXCLUDED.state_changed_at,
        payload = coalesce(EXCLUDED.payload, m.payload),
        message_key = coalesce(EXCLUDED.message_key, m.message_key),
        headers = coalesce(EXCLUDED.headers, m.headers),
        label = coalesce(EXCLUDED.label, m.label),
        is_tombstone = (EXCLUDED.is_tombstone OR m.is_tombstone) AND coalesce(EXCLUDED.payload, m.payload) IS NULL,
        invalid = coalesce(EXCLUDED.invalid, m.invalid),
        leased_until = NULL, leased_alone = false;
    PERFORM @extschema@._inbox_clear_leases(message.sequence_instance_id);
END $$;

-- Deletes the failure of a message that the caller has just claimed, and keeps the number of attempts in the claim.
CREATE OR REPLACE FUNCTION @extschema@._inbox_resolve_failure(type text, key text, instance bigint) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    failures integer;
    probe    bigint;
BEGIN
    IF current_setting('transaction_isolation') = 'read committed' AND NOT @extschema@._inbox_is_stored(type, key) THEN
        RETURN;
    END IF;
    DELETE FROM @extschema@.sequenced_message m
    WHERE m.message_type = type AND m.idempotence_id = key AND (m.sequence_instance_id IS NULL) = (instance IS NULL)
    RETURNING m.attempts INTO failures;
    IF FOUND THEN
        PERFORM @extschema@._inbox_remember_attempts(type, key, instance IS NULL, failures);
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        -- This transaction does not see a failure that was recorded after its snapshot. The unique index does, and so
        -- this INSERT raises 40001.
        INSERT INTO @extschema@.sequenced_message (message_type, idempotence_id, sequence_instance_id, state)
        VALUES (type, key, instance, 'FAILED')
        ON CONFLICT DO NOTHING
        RETURNING id INTO probe;
        DELETE FROM @extschema@.sequenced_message m WHERE m.id = probe;
    END IF;
END $$;

-- Marks messages of these locked instances as READY. Returns whether there are any. A retry that was "due_since"
-- earlier keeps that time.
CREATE OR REPLACE FUNCTION @extschema@._inbox_mark_ready(
    instances bigint[], messages bigint[], due_since timestamptz DEFAULT NULL)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    since timestamptz := least(clock_timestamp(), due_since);
    due   timestamptz := since - @extschema@._inbox_backdating();
BEGIN
    UPDATE @extschema@.sequenced_message m
    SET state = 'READY', rejected = false, rejected_because = NULL, next_attempt_at = due, state_changed_at = since,
        leased_until = coalesce(m.leased_until, (
            SELECT e.leased_until FROM @extschema@._inbox_run_end e
            WHERE e.instance = m.sequence_instance_id AND e.position > m.position AND m.state = 'WAITING'
            ORDER BY e.position LIMIT 1))
    WHERE m.id = ANY (messages);
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM @extschema@._inbox_notify(instances);
    RETURN true;
END $$;

-- What an instance stores. Each column reads one or two entries of an index, and only if a query uses it. Unlike min()
-- and max(), ORDER BY with LIMIT does so even in a plan that was made while the table was empty.
CREATE OR REPLACE VIEW @extschema@._inbox_line AS
SELECT i.id, i.state, i.next_position, i.processed_ahead,
    (SELECT true FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = i.id ORDER BY m.state DESC LIMIT 1)
        IS NULL AS is_empty,
    (SELECT true FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = i.id AND m.state = 'FAILED'
        LIMIT 1) IS TRUE AS has_failed,
    (SELECT true FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = i.id AND m.state = 'INCOMING'
        LIMIT 1) IS TRUE AS has_incoming,
    (SELECT m.id FROM @extschema@.sequenced_message m     -- the one that is handed out next
     WHERE m.sequence_instance_id = i.id AND m.state = 'READY' ORDER BY m.position, m.created_at LIMIT 1) AS head,
    (SELECT m.position FROM @extschema@.sequenced_message m
     WHERE m.sequence_instance_id = i.id AND m.state = 'WAITING' AND m.position > 0 ORDER BY m.position DESC
     LIMIT 1) AS last_waiting,
    (SELECT m.position FROM @extschema@.sequenced_message m
     WHERE m.sequence_instance_id = i.id AND m.state = 'READY' AND m.position > 0 ORDER BY m.position DESC
     LIMIT 1) AS last_ready,
    (SELECT m.position FROM @extschema@.sequenced_message m
     WHERE m.sequence_instance_id = i.id AND m.state = 'FAILED' AND m.position > 0 ORDER BY m.position DESC
     LIMIT 1) AS last_failed,
    (SELECT m.position FROM @extschema@.sequenced_message m
     WHERE m.sequence_instance_id = i.id AND m.state = 'SKIPPED' AND m.position > 0 ORDER BY m.position DESC
     LIMIT 1) AS last_skipped
FROM @extschema@.sequence_instance i;
COMMENT ON VIEW @extschema@._inbox_line IS 'internal';

-- Gives the caller the claim and the record of a stored message. Only a failed message has no claim: here its claim is
-- taken first, and then its record is read again. Returns false if the message was skipped, or if another transaction
-- has claimed it in the meantime.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_stored(
    declared @extschema@.sequence_type, message @extschema@.sequenced_message)
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF message.state = 'SKIPPED' OR message.state = 'FAILED'
        -- A rejected message may run without a position. Only its claim then tells its context, when it is redelivered.
        AND NOT @extschema@._inbox_insert_claim(
            declared, message.message_type, message.idempotence_id, message.sequence_instance_id,
            CASE WHEN message.rejected THEN 'claimed' ELSE 'stored' END)
    THEN
        RETURN false;
    END IF;

    PERFORM FROM @extschema@.sequenced_message m
    WHERE m.id = message.id AND (m.state = message.state) IS TRUE
      AND m.sequence_instance_id IS NOT DISTINCT FROM message.sequence_instance_id
    FOR UPDATE;         -- raises 40001 if the record was deleted after this transaction's snapshot
    IF FOUND THEN
        RETURN true;
    ELSIF message.state = 'FAILED' THEN
        PERFORM @extschema@._inbox_delete_claim(
            declared, message.message_type, message.idempotence_id, message.sequence_instance_id);
    END IF;
    RETURN false;
END $$;

-- Of the given message types, returns those that do not block their successors in an instance any more.
CREATE OR REPLACE FUNCTION @extschema@._inbox_passed_types(instance bigint, types text[]) RETURNS text[]
LANGUAGE plpgsql AS $$
DECLARE
    passed text[];
BEGIN
    passed := @extschema@._inbox_processed_types(instance, types);
    IF passed = types OR NOT @extschema@._inbox_stores(instance, 'FAILED') THEN
        RETURN passed;
    END IF;
    -- With on_failure => 'skip', a failure that nothing will retry does not block either.
    RETURN passed || ARRAY(
        SELECT m.message_type
        FROM @extschema@.sequenced_message m
        JOIN @extschema@.sequence_message_type t ON t.message_type = m.message_type
        JOIN @extschema@.sequence_type s ON s.name = t.sequence_name
        WHERE m.sequence_instance_id = instance AND m.state = 'FAILED' AND m.next_attempt_at IS NULL
          AND NOT m.rejected AND s.on_failure = 'skip' AND m.message_type = ANY (types));
END $$;

-- Whether an instance has a message that will still be processed.
CREATE OR REPLACE FUNCTION @extschema@._inbox_has_unfinished(instance bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF NOT @extschema@._inbox_stores(instance) THEN
        RETURN false;
    ELSIF @extschema@._inbox_stores(instance, 'WAITING') OR @extschema@._inbox_stores(instance, 'READY') THEN
        RETURN true;
    END IF;
    -- With IS NOT NULL in its WHERE clause, Postgres may read the whole index of next_attempt_at.
    RETURN (SELECT count(m.next_attempt_at) > 0 FROM @extschema@.sequenced_message m
        WHERE m.sequence_instance_id = instance);
END $$;
