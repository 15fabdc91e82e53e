-- What inbox_take(), inbox_put() and inbox_record_failure() do with a delivery before they decide on it: they find its
-- key, look for a stored copy, and validate it. "declared" is the sequence named like the consumer, or NULL.

-- The defaults of the two payload arguments. NULL cannot be one, because it is a tombstone. A constant could be sent by
-- a producer.
CREATE OR REPLACE FUNCTION @extschema@._inbox_no_payload() RETURNS bytea
LANGUAGE sql STABLE RETURN 'omitted'::bytea || timestamptz_send(now()) || int4send(pg_backend_pid());

CREATE OR REPLACE FUNCTION @extschema@._inbox_no_payload_text() RETURNS text
LANGUAGE sql STABLE RETURN encode(@extschema@._inbox_no_payload(), 'hex');

CREATE OR REPLACE FUNCTION @extschema@._inbox_payload(payload bytea, payload_text text) RETURNS bytea
LANGUAGE plpgsql STABLE AS $$
DECLARE
    bytes   bytea := nullif(payload, @extschema@._inbox_no_payload());
    encoded bytea;
BEGIN
    IF payload_text IS NULL THEN
        RETURN bytes;
    END IF;
    encoded := convert_to(nullif(payload_text, @extschema@._inbox_no_payload_text()), 'UTF8');
    IF payload = @extschema@._inbox_no_payload() AND payload_text = @extschema@._inbox_no_payload_text() THEN
        PERFORM @extschema@._inbox_raise_invalid(
            'the payload is missing',
            'The inbox stores a message that has to wait or has failed, and the broker forgets it.',
            'Pass bytes as payload, or a string as payload_text. For a tombstone, pass NULL.');
    ELSIF bytes <> encoded THEN
        PERFORM @extschema@._inbox_raise_invalid(
            'payload and payload_text differ', 'A message has one payload.', 'Pass one of them.');
    END IF;
    RETURN coalesce(bytes, encoded);
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_consumer_declaration(consumer text) RETURNS @extschema@.sequence_type
LANGUAGE plpgsql AS $$
BEGIN
    IF @extschema@._inbox_is_valid_key(consumer, consumer) IS NOT TRUE OR @extschema@._inbox_is_stream_name(consumer)
    THEN
        PERFORM @extschema@._inbox_check_consumer(consumer);
    END IF;
    PERFORM @extschema@._inbox_lock_declarations();
    RETURN @extschema@._inbox_declaration(consumer);
END $$;

-- Returns the first half of a message's key. Its type only counts in a sequence that is declared with types.
CREATE OR REPLACE FUNCTION @extschema@._inbox_key_type(is_untyped boolean, consumer text, context text, type text)
RETURNS text
LANGUAGE sql IMMUTABLE RETURN CASE WHEN context IS NULL OR is_untyped THEN consumer ELSE coalesce(type, consumer) END;

CREATE OR REPLACE FUNCTION @extschema@._inbox_delivery(
    declared @extschema@.sequence_type, consumer text, key text, context text, payload bytea, type text, place bigint,
    message_key bytea, headers jsonb)
RETURNS @extschema@.sequenced_message
LANGUAGE plpgsql AS $$
DECLARE
    message @extschema@.sequenced_message := @extschema@._inbox_new_message(
        @extschema@._inbox_key_type(@extschema@._inbox_is_untyped(declared), consumer, context, type), key,
        CASE WHEN context IS NOT NULL AND @extschema@._inbox_has_positions(declared) THEN place END, message_key,
        headers);
BEGIN
    message.label := type;
    message.is_tombstone := payload IS NULL;
    RETURN message;
END $$;

-- Returns the claim names under which the consumer may know a message, today's first. The others are those that it has
-- with or without a context, or had under an earlier declaration.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_names(
    declared @extschema@.sequence_type, consumer text, context text, type text)
RETURNS text[]
LANGUAGE plpgsql AS $$
DECLARE
    is_untyped boolean := @extschema@._inbox_is_untyped(declared);
    own        text := CASE
        WHEN context IS NULL THEN consumer
        ELSE @extschema@._inbox_stream_name(@extschema@._inbox_key_type(is_untyped, consumer, context, type))
    END;
    former     record;
    others     text[];
BEGIN
    SELECT bool_or(f.for_all_types) AS was_untyped, bool_or(f.message_type = type AND type <> consumer) AS had_type
    INTO former
    FROM @extschema@.sequence_former_type f
    WHERE f.sequence_name = consumer AND f.message_type IN (consumer, type);
    IF is_untyped OR former.was_untyped THEN
        others := ARRAY[consumer, @extschema@._inbox_stream_name(consumer)];
    END IF;
    IF former.had_type AND @extschema@._inbox_sequence_of(type) IS NULL THEN
        others := others || @extschema@._inbox_stream_name(type);
    END IF;
    RETURN own || array_remove(others, own);
END $$;

-- Returns the stored message that decides about a delivery. One that inbox_fail() stored without a payload does not: it
-- needs the resend.
CREATE OR REPLACE FUNCTION @extschema@._inbox_stored_copy(consumer text, claim_names text[], key text) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    name   text;
    absent text;
    stored bigint;
BEGIN
    FOREACH name IN ARRAY claim_names LOOP
        -- The usual case, and much cheaper.
        IF @extschema@._inbox_type_of(name) = absent
            OR NOT @extschema@._inbox_is_stored(@extschema@._inbox_type_of(name), key)
        THEN
            absent := @extschema@._inbox_type_of(name);
            CONTINUE;
        END IF;
        SELECT m.id INTO stored
        FROM @extschema@.sequenced_message m
        WHERE m.message_type = @extschema@._inbox_type_of(name) AND m.idempotence_id = key
          AND (m.sequence_instance_id IS NOT NULL) = @extschema@._inbox_is_stream_name(name)
          AND consumer = coalesce(
              (SELECT i.name FROM @extschema@.sequence_instance i WHERE i.id = m.sequence_instance_id), consumer)
          AND NOT (name = claim_names[1] AND m.state = 'FAILED' AND m.attempts > 0 AND m.payload IS NULL
              AND NOT m.is_tombstone);
        EXIT WHEN FOUND;
    END LOOP;
    RETURN stored;
END $$;

-- Returns the id under which an invalid message is stored if its own id cannot be used. A redelivery gets the same one.
CREATE OR REPLACE FUNCTION @extschema@._inbox_substitute_id(
    context text, message @extschema@.sequenced_message, payload bytea)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    identity jsonb := jsonb_build_array(message.idempotence_id, context, message.label, message.position);
BEGIN
    IF coalesce(message.idempotence_id, '') = '' THEN
        identity := identity || jsonb_build_array(
            encode(sha256(payload), 'hex'), encode(sha256(message.message_key), 'hex'), message.headers);
    END IF;
    RETURN 'invalid:' || encode(sha256(convert_to(identity::text, getdatabaseencoding())), 'hex');
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_is_substitute_id(key text) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN key ^@ 'invalid:' AND length(key) = 72;

-- Raises an error if the key of a message belongs to a different one. Otherwise, returns whether it is certainly a
-- duplicate. Only a position can show that a claim belongs to a different message. Without one, the claim is looked up
-- if the caller "wants_answer".
CREATE OR REPLACE FUNCTION @extschema@._inbox_check_duplicate(
    declared @extschema@.sequence_type, context text, message @extschema@.sequenced_message, wants_answer boolean)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    other text;
BEGIN
    SELECT (SELECT i.name FROM @extschema@.sequence_instance i WHERE i.id = m.sequence_instance_id) INTO other
    FROM @extschema@.sequenced_message m
    WHERE m.message_type = message.message_type AND m.idempotence_id = message.idempotence_id
      AND m.sequence_instance_id IS NOT NULL;
    IF other <> declared.name THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('sequence "%s" stores a message with the same type and id', @extschema@._inbox_shorten(other)),
            'A message type belongs to one sequence at most.',
            'Give each sequence its own type names, or declare streams without types.');
    ELSIF NOT (wants_answer OR @extschema@._inbox_has_positions(declared))
        OR NOT @extschema@._inbox_is_claimed(declared, message.message_type, message.idempotence_id)
    THEN
        RETURN false;
    ELSIF message.position >= 1 THEN
        PERFORM @extschema@._inbox_describe_duplicate(declared, context, message);
    END IF;
    RETURN true;
END $$;

-- Looks a delivery up, and validates it if it is not stored. A wrong configuration always raises an error. An invalid
-- message does so unless the "intent" is 'fail': then "problem" says what is wrong, and "has_key" whether it can be
-- stored in its context.
CREATE OR REPLACE FUNCTION @extschema@._inbox_screen(
    declared @extschema@.sequence_type, consumer text, context text, message @extschema@.sequenced_message,
    payload bytea, intent text,
    OUT claim_names text[], OUT stored bigint, OUT is_new boolean, OUT problem text, OUT has_key boolean)
LANGUAGE plpgsql AS $$
DECLARE
    is_declared boolean;
    substitute  text;
BEGIN
    claim_names := @extschema@._inbox_claim_names(declared, consumer, context, message.label);
    stored := @extschema@._inbox_stored_copy(consumer, claim_names, message.idempotence_id);
    -- An operator has retried it.
    IF stored IS NULL AND @extschema@._inbox_is_substitute_id(message.idempotence_id) THEN
        claim_names := claim_names[1] || array_remove(ARRAY[consumer], claim_names[1]);
        stored := @extschema@._inbox_stored_copy(consumer, claim_names, message.idempotence_id);
    END IF;
    is_new := stored IS NULL;
    IF NOT is_new THEN
        RETURN;
    ELSIF context IS NOT NULL AND declared.name IS NULL THEN
        PERFORM @extschema@._inbox_raise_undeclared('sequence', consumer);
    END IF;
    is_declared := context IS NULL OR @extschema@._inbox_check_type(consumer, message.message_type);

    BEGIN
        has_key := false;
        IF @extschema@._inbox_is_valid_key(message.message_type, message.idempotence_id) IS NOT TRUE
            OR NOT @extschema@._inbox_is_valid_key(consumer, context)
        THEN
            PERFORM @extschema@._inbox_check_key('type', message.message_type, 'id', message.idempotence_id);
            PERFORM @extschema@._inbox_check_text('context', context, 1024);
        END IF;
        is_new := context IS NULL
            OR NOT @extschema@._inbox_check_duplicate(declared, context, message, intent <> 'take' OR NOT is_declared);
        has_key := true;
        IF is_new AND NOT is_declared THEN
            PERFORM @extschema@._inbox_raise_undeclared('message type', message.message_type);
        ELSIF is_new AND context IS NOT NULL THEN
            message.position := @extschema@._inbox_given_position(declared, message.position);
        END IF;
        IF is_new AND intent = 'fail' THEN
            PERFORM @extschema@._inbox_check_content(payload, message.message_key, message.headers);
        END IF;
    EXCEPTION
        WHEN data_exception OR undefined_object THEN
            substitute := @extschema@._inbox_substitute_id(context, message, payload);
            stored := @extschema@._inbox_stored_copy(consumer, ARRAY[consumer], substitute);
            is_new := stored IS NULL AND NOT @extschema@._inbox_is_claimed(NULL, consumer, substitute);
            IF is_new AND intent <> 'fail' THEN
                RAISE;
            END IF;
            problem := SQLERRM;
    END;
END $$;

-- Raises 40001 if a message was stored under one of these names after this transaction's snapshot. Only the unique
-- index sees it. The probe is rolled back, so its instance need not exist.
CREATE OR REPLACE FUNCTION @extschema@._inbox_check_not_stored_since(claim_names text[], key text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    name text;
BEGIN
    FOREACH name IN ARRAY claim_names LOOP
        BEGIN
            INSERT INTO @extschema@.sequenced_message (message_type, idempotence_id, sequence_instance_id, state)
            VALUES (@extschema@._inbox_type_of(name), key, CASE
                WHEN @extschema@._inbox_is_stream_name(name) THEN -1 END, 'FAILED')
            ON CONFLICT DO NOTHING;
            RAISE foreign_key_violation;
        EXCEPTION
            WHEN foreign_key_violation THEN NULL;
        END;
    END LOOP;
END $$;

-- The caller has just claimed a message. Gives the claim back and returns false if the message has another claim, or if
-- another transaction has stored it while the caller waited. "home" is NULL for a message without a context.
CREATE OR REPLACE FUNCTION @extschema@._inbox_confirm_claim(
    home @extschema@.sequence_type, consumer text, claim_names text[], key text)
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF @extschema@._inbox_is_claimed_as(claim_names[2:], key)
        OR @extschema@._inbox_stored_copy(consumer, claim_names, key) IS NOT NULL
    THEN
        PERFORM @extschema@._inbox_forget_claim(home, @extschema@._inbox_type_of(claim_names[1]), key);
        RETURN false;
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        PERFORM @extschema@._inbox_check_not_stored_since(claim_names[2:], key);
    END IF;
    RETURN true;
END $$;

-- Claims a new message without deciding on its order. Returns false for a duplicate.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_delivery(
    home @extschema@.sequence_type, instance bigint, consumer text, claim_names text[], key text)
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN @extschema@._inbox_insert_claim(home, @extschema@._inbox_type_of(claim_names[1]), key, instance, 'stored')
        AND @extschema@._inbox_confirm_claim(home, consumer, claim_names, key);
END $$;

-- Claims a new message with a context, and stores it if it has to wait. Returns the decision. If that is process,
-- "intent" says what happens: 'take' counts the message as processed, 'put' stores it as READY, and 'fail' leaves it to
-- the caller.
CREATE OR REPLACE FUNCTION @extschema@._inbox_admit_delivery(
    declared @extschema@.sequence_type, context text, message @extschema@.sequenced_message, payload bytea,
    claim_names text[], intent text)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    instance @extschema@.sequence_instance;
    verdict  record;
BEGIN
    IF intent <> 'take' THEN
        instance := @extschema@._inbox_open_line(
            declared, @extschema@._inbox_settle(declared, @extschema@._inbox_lock_context(declared, context)));
    END IF;
    verdict := @extschema@._inbox_admit(
        declared, context, message.message_type, message.idempotence_id, message.position, intent = 'take');
    IF verdict.decision = 'duplicate'
        OR NOT @extschema@._inbox_confirm_claim(declared, declared.name, claim_names, message.idempotence_id)
    THEN
        IF verdict.decision = 'duplicate' AND intent <> 'fail' THEN
            PERFORM @extschema@._inbox_describe_duplicate(declared, context, message);  -- raises an error if it is none
        END IF;
        PERFORM @extschema@._inbox_release_successors(declared, instance);     -- closes a line that stays empty
        RETURN 'duplicate';
    ELSIF intent <> 'fail' OR verdict.decision <> 'process' THEN
        PERFORM @extschema@._inbox_accept(
            declared, message, payload, verdict.instance, verdict.place, verdict.decision, verdict.reason,
            verdict.rejected_because, intent = 'take');
    END IF;
    RETURN verdict.decision;
END $$;

-- Claims a stored message if it is of this context, due, and first in line. Also returns what _inbox_open_message()
-- returns.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_in_turn(
    stored bigint, context text,
    OUT is_claimed boolean, OUT declared @extschema@.sequence_type, OUT instance @extschema@.sequence_instance,
    OUT message @extschema@.sequenced_message)
LANGUAGE plpgsql AS $$
DECLARE
    opened record := @extschema@._inbox_open_message(stored);
    head   bigint;
BEGIN
    declared := opened.declared;
    instance := opened.instance;
    message := opened.message;
    is_claimed := false;
    IF (message.next_attempt_at <= clock_timestamp()) IS NOT TRUE
        OR coalesce(instance.context_id, message.invalid ->> 'context') IS DISTINCT FROM context
    THEN
        RETURN;
    ELSIF instance.id IS NOT NULL THEN
        IF @extschema@._inbox_stores(instance.id, 'FAILED') THEN
            instance := @extschema@._inbox_catch_up(declared, instance);
        END IF;
        SELECT l.head INTO head FROM @extschema@._inbox_line l WHERE l.id = instance.id;
        is_claimed := head IS NOT DISTINCT FROM stored;
        -- If another message has got ahead of it since the poll, its lease would delay it, or count as a crash.
        IF NOT is_claimed AND message.leased_until IS NOT NULL
            AND (message.leased_alone
                OR (SELECT m.leased_until FROM @extschema@.sequenced_message m WHERE m.id = head) IS NULL)
        THEN
            PERFORM @extschema@._inbox_clear_leases(instance.id);
        END IF;
    ELSIF @extschema@._inbox_claim_stored(NULL, message) THEN
        -- It may have failed again while this waited for the claim.
        SELECT m.* INTO message FROM @extschema@.sequenced_message m WHERE m.id = stored;
        is_claimed := (message.next_attempt_at <= clock_timestamp()) IS TRUE;
        IF NOT is_claimed THEN
            PERFORM @extschema@._inbox_delete_claim(NULL, message.message_type, message.idempotence_id, NULL);
        END IF;
    END IF;
END $$;
