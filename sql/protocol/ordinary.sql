-- The ordinary path is the fast path of inbox_take() and inbox_put(). It handles a new, valid message, and a stored
-- message that is next in its context. It has no rules of its own. If a precondition fails, it returns 'undecided', and
-- the general path (general.sql) does everything. To prove that, the tests also run with an _inbox_ordinary_path() that
-- always returns 'undecided'.
--
-- extension/src/api/take.rs is the same shortcut in Rust. It has a few more preconditions, because it cannot call the
-- functions of claims/store.sql. It can also undo a claim without a trace, and start over in SQL. This file cannot:
-- other transactions still wait for a claim that SQL has inserted and deleted. Once it has tried the claim, it
-- therefore never returns 'undecided', but continues with the general path's functions in claiming.sql.
--
-- All functions expect the caller to have called _inbox_lock_declarations(). delivery.sql explains their parameters. A
-- record is a stored message's row in sequenced_message, and the line of a context is its stored messages, in order.

-- Takes a stored message in the usual case after a poll: it is the first READY message of its context, and no failed
-- message there awaits a retry. Returns false in all other cases. The compiled inbox_take() calls this, too. Locks the
-- instance.
CREATE OR REPLACE FUNCTION @extschema@._inbox_take_head(
    declared @extschema@.sequence_type, context text, type text, key text)
RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_bitmapscan TO off AS $$
DECLARE
    instance @extschema@.sequence_instance;
    head     bigint;
BEGIN
    UPDATE @extschema@.sequence_instance i SET state = i.state     -- see _inbox_lock_instance()
    WHERE (i.name = declared.name AND i.context_id = context) IS TRUE AND i.id = (
        SELECT m.sequence_instance_id FROM @extschema@.sequenced_message m
        WHERE m.message_type = type AND m.idempotence_id = key AND (m.state = 'READY') IS TRUE LIMIT 1)
    RETURNING i.* INTO instance;
    -- A retry that is due may be ahead of the first READY message.
    SELECT CASE WHEN m.message_type = type AND m.idempotence_id = key THEN m.id END INTO head
    FROM @extschema@.sequenced_message m
    WHERE m.sequence_instance_id = instance.id AND m.state = 'READY'
      AND (SELECT true FROM @extschema@._inbox_retries r WHERE r.instance = instance.id ORDER BY r.position LIMIT 1)
          IS NULL
    ORDER BY m.position, coalesce(m.arrival_id, m.id) LIMIT 1;
    RETURN (@extschema@._inbox_hand_out(declared, instance, head, false)).id IS NOT NULL;
END $$;

-- The ordinary path of a message without a context. Takes the claim.
CREATE OR REPLACE FUNCTION @extschema@._inbox_ordinary_plain(
    intent text, declared @extschema@.sequence_type, message @extschema@.sequenced_message, payload bytea)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    name  text := message.message_type;
    key   text := message.idempotence_id;
    facts record;
BEGIN
    SELECT EXISTS (SELECT FROM @extschema@.sequenced_message m WHERE m.message_type = name AND m.idempotence_id = key)
            AS is_stored,
        declared.name IS NOT NULL AS is_sequence,
        EXISTS (SELECT FROM @extschema@.inbox_paused_consumer p WHERE p.consumer = name) AS is_paused,
        EXISTS (SELECT FROM @extschema@.sequence_former_type f WHERE f.sequence_name = name) AS has_former_name
    INTO facts;
    IF NOT @extschema@._inbox_has_payload(payload, message.is_tombstone)
        OR facts.is_stored
        OR facts.is_sequence
        OR facts.is_paused
        OR facts.has_former_name
    THEN
        RETURN 'undecided';
    ELSIF intent = 'take' THEN
        IF NOT @extschema@._inbox_insert_claim(NULL, name, key, NULL, 'processed') THEN
            RETURN 'duplicate';
        -- Another transaction may have stored a failure while we waited for the claim: see _inbox_confirm_claim().
        ELSIF NOT @extschema@._inbox_is_stored(name, key) THEN
            RETURN 'process';
        END IF;
        PERFORM @extschema@._inbox_forget_claim(NULL, name, key);
    END IF;
    RETURN @extschema@._inbox_admit_plain(intent, message, payload, ARRAY[name]);
END $$;

-- Takes a new message of an arrival context that has no line. Takes the claim.
CREATE OR REPLACE FUNCTION @extschema@._inbox_ordinary_arrival(
    declared @extschema@.sequence_type, context text, message @extschema@.sequenced_message, payload bytea,
    is_untyped boolean)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    type  text := message.message_type;
    key   text := message.idempotence_id;
    facts record;
BEGIN
    IF NOT @extschema@._inbox_insert_stream_claim(type, key, may_be_plain => is_untyped) THEN
        RETURN 'duplicate';
    END IF;
    -- Check again, because a line or a record may have appeared before we got the claim. _inbox_arrival_claim() and
    -- _inbox_confirm_claim() describe the races.
    SELECT (SELECT l.state = 'OPEN' OR l.has_incoming FROM @extschema@._inbox_line l
            WHERE l.name = declared.name AND l.context_id = context) IS TRUE AS has_line,
        EXISTS (SELECT FROM @extschema@.sequenced_message m WHERE m.message_type = type AND m.idempotence_id = key)
            AS is_stored
    INTO facts;
    IF NOT facts.has_line AND NOT facts.is_stored THEN
        RETURN 'process';
    END IF;
    PERFORM @extschema@._inbox_forget_claim(declared, type, key);
    RETURN @extschema@._inbox_admit_to_context(
        'take', declared, NULL, context, message, payload,
        @extschema@._inbox_current_claim_names(is_untyped, context, type), may_replace => false);
END $$;

-- Takes a new message that has the next position of a stream, and advances that position. Locks the instance, then the
-- claim.
CREATE OR REPLACE FUNCTION @extschema@._inbox_ordinary_position(
    declared @extschema@.sequence_type, instance bigint, context text, message @extschema@.sequenced_message,
    payload bytea, is_untyped boolean)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    type  text := message.message_type;
    key   text := message.idempotence_id;
    place bigint := message.position;
BEGIN
    PERFORM FROM @extschema@.sequence_instance i WHERE i.id = instance FOR NO KEY UPDATE;
    IF @extschema@._inbox_insert_stream_claim(type, key, may_be_plain => is_untyped) THEN
        -- Check again: the previous holder of the lock may have used the position, or stored a message.
        UPDATE @extschema@.sequence_instance i SET next_position = place + 1
        WHERE i.id = instance AND i.next_position = place AND i.processed_ahead = '{}'
          AND (SELECT true FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = instance LIMIT 1) IS NULL
          AND (SELECT true FROM @extschema@.sequenced_message m
               WHERE m.message_type = type AND m.idempotence_id = key LIMIT 1) IS NULL;
        IF FOUND THEN
            RETURN 'process';
        END IF;
        PERFORM @extschema@._inbox_forget_claim(declared, type, key);
    END IF;
    RETURN @extschema@._inbox_admit_to_context(
        'take', declared, NULL, context, message, payload,
        @extschema@._inbox_current_claim_names(is_untyped, context, type), may_replace => false);
END $$;

-- The ordinary path of a message with a context. If a new message is put, has to wait or has release conditions, this
-- calls the general path's _inbox_admit_delivery(). It then only saves the checks of _inbox_screen(), which would find
-- nothing. Locks the instance, the claim and the record.
CREATE OR REPLACE FUNCTION @extschema@._inbox_ordinary_in_order(
    intent text, declared @extschema@.sequence_type, context text, message @extschema@.sequenced_message, payload bytea)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    type       text := message.message_type;
    key        text := message.idempotence_id;
    is_untyped boolean := @extschema@._inbox_is_untyped(declared);
    facts      record;
BEGIN
    SELECT coalesce(
            (SELECT t.sequence_name = declared.name FROM @extschema@.sequence_message_type t
             WHERE t.message_type = type),
            is_untyped) AS is_declared,
        EXISTS (SELECT FROM @extschema@.inbox_paused_consumer p WHERE p.consumer = declared.name) AS is_paused,
        EXISTS (SELECT FROM @extschema@.sequence_former_type f
            WHERE f.sequence_name = declared.name AND CASE
                WHEN f.for_all_types THEN NOT is_untyped
                ELSE f.message_type = message.label AND f.message_type <> type
            END) AS has_former_name,
        (SELECT (m.position <> message.position) IS TRUE FROM @extschema@.sequenced_message m
         WHERE m.message_type = type AND m.idempotence_id = key ORDER BY m.sequence_instance_id IS NULL LIMIT 1)
            -- This is true if the message is stored with another position, false if it is stored otherwise, and NULL if
            -- it is not stored.
            AS is_stored_elsewhere,
        l.id AS instance, l.next_position, l.state IS NOT DISTINCT FROM 'OPEN' AS is_open,
        l.is_empty IS NOT FALSE AS is_empty
    INTO facts
    FROM (SELECT) AS one LEFT JOIN @extschema@._inbox_line l ON l.name = declared.name AND l.context_id = context;

    IF NOT facts.is_declared OR facts.is_paused OR facts.is_stored_elsewhere THEN
        RETURN 'undecided';
    ELSIF facts.is_stored_elsewhere IS NOT NULL THEN
        RETURN CASE
            WHEN intent = 'take' AND @extschema@._inbox_take_head(declared, context, type, key) THEN 'handed_out'
            ELSE 'undecided'
        END;
    ELSIF facts.has_former_name
        OR NOT @extschema@._inbox_has_payload(payload, message.is_tombstone)
        OR @extschema@._inbox_has_positions(declared) AND @extschema@._inbox_is_position(message.position) IS NOT TRUE
    THEN
        RETURN 'undecided';
    END IF;

    IF intent = 'take' AND declared.ordering = 'arrival' THEN
        IF facts.is_empty AND NOT facts.is_open THEN
            RETURN @extschema@._inbox_ordinary_arrival(declared, context, message, payload, is_untyped);
        END IF;
    ELSIF message.position < facts.next_position OR @extschema@._inbox_is_claimed(declared, type, key) THEN
        -- With positions, an apparent duplicate may be a different message with the same id. The general path checks
        -- that.
        RETURN CASE WHEN @extschema@._inbox_has_positions(declared) THEN 'undecided' ELSE 'duplicate' END;
    ELSIF intent = 'take' AND message.position = facts.next_position AND facts.is_empty
        AND @extschema@._inbox_is_stream(declared.ordering, declared.required_types)
    THEN
        RETURN @extschema@._inbox_ordinary_position(declared, facts.instance, context, message, payload, is_untyped);
    END IF;
    RETURN @extschema@._inbox_admit_delivery(
        intent, declared, context, message, payload, @extschema@._inbox_current_claim_names(is_untyped, context, type),
        may_replace => false);
END $$;

-- Returns what _inbox_general_path() would return, or 'undecided'.
CREATE OR REPLACE FUNCTION @extschema@._inbox_ordinary_path(
    intent text, declared @extschema@.sequence_type, context text, message @extschema@.sequenced_message, payload bytea)
RETURNS text
LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE
        WHEN @extschema@._inbox_keeps_snapshot() THEN 'undecided'
        WHEN @extschema@._inbox_is_valid_key(message.message_type, message.idempotence_id) IS NOT TRUE THEN 'undecided'
        WHEN @extschema@._inbox_is_substitute_id(message.idempotence_id) THEN 'undecided'
        WHEN context IS NULL THEN @extschema@._inbox_ordinary_plain(intent, declared, message, payload)
        WHEN @extschema@._inbox_is_valid_key(declared.name, context) IS NOT TRUE THEN 'undecided'
        ELSE @extschema@._inbox_ordinary_in_order(intent, declared, context, message, payload)
    END;
END $$;
