-- Failures.

CREATE OR REPLACE FUNCTION @extschema@._inbox_store_failure(
    type text, key text, instance bigint, place bigint, is_rejected boolean, failures integer, error text,
    due timestamptz, new_payload bytea, new_message_key bytea, new_headers jsonb)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now     timestamptz := clock_timestamp();
    failure jsonb := jsonb_build_array(jsonb_build_object('at', now, 'error', left(error, 2000)));
BEGIN
    PERFORM @extschema@._inbox_check_content(new_payload, new_message_key, new_headers);
    INSERT INTO @extschema@.sequenced_message AS m
        (message_type, idempotence_id, sequence_instance_id, position, state, rejected, attempts, last_error, errors,
         next_attempt_at, state_changed_at, payload, message_key, headers)
    VALUES
        (type, key, instance, place, 'FAILED', is_rejected, coalesce(failures, 0) + 1, left(error, 1000000), failure,
         due, now, new_payload, new_message_key, new_headers)
    ON CONFLICT (message_type, idempotence_id, (sequence_instance_id IS NULL)) DO UPDATE SET
        sequence_instance_id = EXCLUDED.sequence_instance_id,
        position = EXCLUDED.position,
        state = EXCLUDED.state,
        rejected = EXCLUDED.rejected,
        attempts = m.attempts + 1,
        last_error = EXCLUDED.last_error,
        errors = (EXCLUDED.errors || m.errors) - 10,
        next_attempt_at = EXCLUDED.next_attempt_at,
        state_changed_at = EXCLUDED.state_changed_at,
        payload = coalesce(EXCLUDED.payload, m.payload),
        message_key = coalesce(EXCLUDED.message_key, m.message_key),
        headers = coalesce(EXCLUDED.headers, m.headers);
END $$;

-- Whether this transaction, or a subtransaction of it, has written a row that it sees. It is enough to look at the
-- transactions that are not older than this one. pg_xact_status() raises an error if a frozen row has an older id that only looks
-- like a new one.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_own_write(writer xid) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    own   bigint := pg_current_xact_id()::text;
    later bigint := writer::text::bigint - own & 4294967295;     -- an xid has 32 bits
BEGIN
    RETURN later < 2147483648 AND pg_xact_status((own + later)::text::xid8) = 'in progress';
EXCEPTION
    WHEN invalid_parameter_value THEN
        RETURN false;
END $$;

-- Whether this transaction has written the claim of a message.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_own_claim(type text, key text, instance bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    ring_name text := @extschema@._inbox_ring_name(type, instance);
    writer    xid;
BEGIN
    SELECT c.xmin INTO writer
    FROM @extschema@.sequential_inbox_idempotence c
    WHERE c.message_type = type AND c.idempotence_id = key AND c.sequence_instance_id = instance;
    IF NOT FOUND AND ring_name IS NOT NULL THEN
        SELECT c.xmin INTO writer FROM (
            SELECT o.xmin FROM @extschema@.inbox_claim_0 o WHERE o.consumer = ring_name AND o.message_id = key
            UNION ALL
            SELECT o.xmin FROM @extschema@.inbox_claim_1 o WHERE o.consumer = ring_name AND o.message_id = key
            UNION ALL
            SELECT o.xmin FROM @extschema@.inbox_claim_2 o WHERE o.consumer = ring_name AND o.message_id = key) AS c;
    END IF;
    RETURN writer IS NOT NULL AND @extschema@._inbox_is_own_write(writer);
END $$;

-- The handler has failed after a savepoint that was set too late. An answer of false would lose the message.
CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_processed_here(message text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    RAISE object_not_in_prerequisite_state USING
        MESSAGE = format('this transaction itself has processed message "%s"', @extschema@._inbox_shorten(message)),
        DETAIL = 'It would count as processed after the commit, although its handler has failed.',
        HINT = 'Set the savepoint before the message is received. Roll back to it, or roll back everything, and then record the failure.';
END $$;

-- Records a failure and deletes the claim, so that a resend can win. Returns false and changes nothing if the message
-- is already processed or skipped, or if another instance has accepted it since.
CREATE OR REPLACE FUNCTION @extschema@._inbox_fail(
    type text, key text, instance @extschema@.sequence_instance, place bigint, error text, retry_after interval,
    new_payload bytea, new_message_key bytea, new_headers jsonb)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    now         timestamptz := clock_timestamp();
    declared    @extschema@.sequence_type;
    is_new      boolean;
    is_deleted  boolean := false;
    failures    integer;
    known       @extschema@.sequenced_message;
    is_rejected boolean := false;
BEGIN
    IF retry_after < interval '0' OR retry_after > interval '1000 years' THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('retry_after must be between 0 and 1000 years: "%s"', retry_after),
            'The message is retried when this time is over.', 'Pass an interval such as ''5 minutes''.');
    END IF;

    -- The deleted claim still makes all other transactions that want this message wait until this one ends.
    is_new := @extschema@._inbox_insert_claim(type, key, instance.id);
    SELECT s.* INTO declared FROM @extschema@.sequence_type s WHERE s.name = instance.name;
    -- If the claim may be in the ring, it does not say whether the message is processed. It is, if it is not stored.
    IF is_new OR coalesce(declared.ordering, 'conditions') = 'conditions'
        OR EXISTS (
            SELECT FROM @extschema@.sequenced_message m
            WHERE m.message_type = type AND m.idempotence_id = key AND m.sequence_instance_id IS NOT NULL AND m.state <> 'SKIPPED')
        OR NOT @extschema@._inbox_is_stream(declared.ordering, declared.required_types) AND EXISTS (
            SELECT FROM @extschema@.sequential_inbox_idempotence c WHERE c.message_type = type AND c.idempotence_id = key)
    THEN
        SELECT d.* INTO is_deleted, failures FROM @extschema@._inbox_delete_claim(type, key, instance.id) AS d;
    END IF;
    IF NOT is_deleted THEN
        -- A skipped message is still stored.
        IF @extschema@._inbox_is_own_claim(type, key, instance.id) AND NOT @extschema@._inbox_is_stored(type, key) THEN
            PERFORM @extschema@._inbox_raise_processed_here(key);
        END IF;
        RETURN false;
    END IF;

    SELECT m.* INTO known
    FROM @extschema@.sequenced_message m
    WHERE m.message_type = type AND m.idempotence_id = key AND (m.sequence_instance_id IS NULL) = (instance.id IS NULL);

    IF instance.next_position IS NOT NULL THEN
        place := coalesce(place, known.position);
        IF place IS NOT NULL THEN
            PERFORM @extschema@._inbox_check_position(instance.name, place);
        END IF;
        -- Without a position, nobody knows when its turn is, until it is sent again.
        is_rejected := place IS NULL AND coalesce(known.rejected, true)
            OR @extschema@._inbox_position_conflict(instance, type, key, place) IS NOT NULL;
    ELSIF declared.ordering = 'arrival' THEN
        place := coalesce(CASE WHEN known.sequence_instance_id = instance.id THEN known.position END, @extschema@._inbox_end_of_line(instance.id));
        IF retry_after IS NOT NULL OR declared.on_failure = 'block' THEN
            PERFORM @extschema@._inbox_reopen(instance);
            instance := @extschema@._inbox_lock_instance(instance.id);
        END IF;
    ELSE
        place := NULL;
    END IF;

    PERFORM @extschema@._inbox_store_failure(
        type, key, instance.id, place, is_rejected, failures, error,
        CASE WHEN NOT is_rejected THEN now + retry_after END, new_payload, new_message_key, new_headers);
    IF instance.id IS NULL THEN
        PERFORM @extschema@._inbox_count('consumer', type, 'failed');
    ELSE
        PERFORM @extschema@._inbox_release_successors(instance);
        IF declared.ordering = 'arrival' AND known.sequence_instance_id <> instance.id THEN     -- it has failed in another context
            PERFORM @extschema@._inbox_release_successors(@extschema@._inbox_lock_instance(known.sequence_instance_id));
        END IF;
        PERFORM @extschema@._inbox_count('sequence', type, 'failed');
    END IF;
    RETURN true;
END $$;

-- A message that is received by arrival has no instance before one of its context fails. Without a context, its successors would
-- not wait for it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_check_context(type text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    sequence text;
BEGIN
    SELECT s.name INTO sequence
    FROM @extschema@.sequence_message_type t JOIN @extschema@.sequence_type s ON s.name = t.sequence_name
    WHERE t.message_type = type AND s.ordering = 'arrival';
    IF FOUND THEN
        RAISE null_value_not_allowed USING
            MESSAGE = format('sequence_instance_id must not be null for message type "%s"', @extschema@._inbox_shorten(type)),
            DETAIL = format('Sequence "%s" keeps the order of each context.', @extschema@._inbox_shorten(sequence)),
            HINT = format('Pass inbox_sequence(%L, context_id).', @extschema@._inbox_shorten(sequence));
    END IF;
END $$;

CREATE OR REPLACE FUNCTION @extschema@.inbox_fail(
    message_type text, idempotence_id text, sequence_instance_id bigint DEFAULT NULL, error text DEFAULT NULL,
    retry_after interval DEFAULT NULL, payload bytea DEFAULT NULL, message_key bytea DEFAULT NULL,
    headers jsonb DEFAULT NULL, "position" bigint DEFAULT NULL)
RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    instance @extschema@.sequence_instance;
BEGIN
    PERFORM @extschema@._inbox_check_key('message_type', message_type, 'idempotence_id', idempotence_id);
    IF sequence_instance_id IS NOT NULL THEN
        IF EXISTS (
            SELECT FROM @extschema@.sequence_instance i JOIN @extschema@.sequence_type s ON s.name = i.name
            WHERE i.id = sequence_instance_id AND s.ordering = 'arrival')
        THEN
            PERFORM @extschema@._inbox_lock_contexts(message_type, idempotence_id, sequence_instance_id);
        END IF;
        instance := @extschema@._inbox_lock_given_instance(sequence_instance_id);
    ELSE
        PERFORM @extschema@._inbox_check_context(message_type);
    END IF;
    RETURN @extschema@._inbox_fail(
        message_type, idempotence_id, instance, position, error, retry_after, payload, message_key, headers);
END $$;
COMMENT ON FUNCTION @extschema@.inbox_fail(text, text, bigint, text, interval, bytea, bytea, jsonb, bigint) IS
    'records a failure and deletes the claim, so that a resend can win; false: the message is processed or skipped';

CREATE OR REPLACE FUNCTION @extschema@.inbox_fail_message(message_id bigint, error text DEFAULT NULL, retry_after interval DEFAULT NULL)
RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    instance @extschema@.sequence_instance;
    message  @extschema@.sequenced_message;
BEGIN
    instance := @extschema@._inbox_lock_instance_of(message_id);
    SELECT m.* INTO message FROM @extschema@.sequenced_message m WHERE m.id = message_id;
    IF NOT FOUND AND message_id::text = ANY (string_to_array(current_setting('inbox.handed_out', true), ',')) THEN
        PERFORM @extschema@._inbox_raise_processed_here(message_id::text);
    END IF;
    -- Another transaction may have claimed a failed message since.
    RETURN message.id IS NOT NULL AND @extschema@._inbox_claim_stored(message) AND @extschema@._inbox_fail(
        message.message_type, message.idempotence_id, instance, message.position, error, retry_after, NULL, NULL, NULL);
END $$;
COMMENT ON FUNCTION @extschema@.inbox_fail_message IS
    'does the same for a message that the inbox stores; false: it is processed or skipped';
