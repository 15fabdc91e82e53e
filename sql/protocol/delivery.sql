-- What inbox_take(), inbox_put() and inbox_record_failure() do with a delivery before they decide on it: they find its
-- key, look for a stored copy, and validate it. "declared" is the sequence named like the consumer, or NULL.

-- Whether one of the two arguments differs from its default, which each edition defines.
CREATE OR REPLACE FUNCTION @extschema@._inbox_has_payload(payload bytea, payload_text text) RETURNS boolean
LANGUAGE sql STABLE
RETURN payload IS DISTINCT FROM @extschema@._inbox_no_payload()
    OR payload_text IS DISTINCT FROM @extschema@._inbox_no_payload_text();

CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_no_payload() RETURNS void
LANGUAGE sql AS $$
SELECT @extschema@._inbox_raise_invalid(
    'the payload is missing', 'The inbox stores a message that has to wait or has failed, and the broker forgets it.',
    'Pass bytes as payload, or a string as payload_text. For a tombstone, pass NULL.') $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_payload(payload bytea, payload_text text) RETURNS bytea
LANGUAGE plpgsql STABLE AS $$
DECLARE
    bytes   bytea := nullif(payload, @extschema@._inbox_no_payload());
    encoded bytea := convert_to(nullif(payload_text, @extschema@._inbox_no_payload_text()), 'UTF8');
BEGIN
    IF bytes <> encoded THEN
        PERFORM @extschema@._inbox_raise_invalid(
            'payload and payload_text differ', 'A message has one payload.', 'Pass one of them.');
    END IF;
    RETURN coalesce(bytes, encoded);
END $$;

-- Locks the declarations.
CREATE OR REPLACE FUNCTION @extschema@._inbox_consumer_declaration(consumer text) RETURNS @extschema@.sequence_type
LANGUAGE plpgsql AS $$
BEGIN
    IF @extschema@._inbox_is_valid_key(consumer, consumer) IS NOT TRUE OR @extschema@._inbox_is_stream_name(consumer)
    THEN
        PERFORM @extschema@._inbox_check_consumer(consumer);
    END IF;
    RETURN CASE WHEN @extschema@._inbox_lock_declarations() THEN @extschema@._inbox_declaration(consumer) END;
END $$;

-- Returns the first half of a message's key. Its type only counts in a sequence that is declared with types.
CREATE OR REPLACE FUNCTION @extschema@._inbox_key_type(is_untyped boolean, consumer text, context text, type text)
RETURNS text
LANGUAGE sql IMMUTABLE RETURN CASE WHEN context IS NULL OR is_untyped THEN consumer ELSE coalesce(type, consumer) END;

-- "is_tombstone" is NULL if the payload was omitted.
CREATE OR REPLACE FUNCTION @extschema@._inbox_delivery(
    declared @extschema@.sequence_type, consumer text, key text, context text, is_tombstone boolean, type text,
    place bigint, message_key bytea, headers jsonb)
RETURNS @extschema@.sequenced_message
LANGUAGE plpgsql AS $$
DECLARE
    message @extschema@.sequenced_message;
BEGIN
    message.message_type := @extschema@._inbox_key_type(
        @extschema@._inbox_is_untyped(declared), consumer, context, type);
    message.idempotence_id := key;
    message.position := CASE WHEN context IS NOT NULL AND @extschema@._inbox_has_positions(declared) THEN place END;
    message.message_key := message_key;
    message.headers := headers;
    message.label := type;
    message.is_tombstone := is_tombstone;
    RETURN message;
END $$;

-- Returns the claim names under which the consumer may know a message, today's first. The others are those that it has
-- with or without a context, or had under an earlier declaration, if it "has_former" types.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_names(
    declared @extschema@.sequence_type, consumer text, context text, type text, has_former boolean)
RETURNS text[]
LANGUAGE plpgsql AS $$
DECLARE
    is_untyped  boolean := @extschema@._inbox_is_untyped(declared);
    own         text := CASE
        WHEN context IS NULL THEN consumer
        ELSE @extschema@._inbox_stream_name(@extschema@._inbox_key_type(is_untyped, consumer, context, type))
    END;
    was_untyped boolean;
    had_type    boolean;
    others      text[];
BEGIN
    IF has_former THEN
        SELECT bool_or(f.for_all_types), bool_or(f.message_type = type AND type <> consumer) INTO was_untyped, had_type
        FROM @extschema@.sequence_former_type f WHERE f.sequence_name = consumer AND f.message_type IN (consumer, type);
    END IF;
    IF is_untyped OR was_untyped THEN
        others := @extschema@._inbox_names_of(consumer);
    END IF;
    IF had_type IS TRUE AND @extschema@._inbox_sequence_of(type) IS NULL THEN
        others := others || @extschema@._inbox_stream_name(type);
    END IF;
    RETURN own || array_remove(others, own);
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

-- Returns the stored copy of a delivery. One that inbox_fail() stored without a payload does not count: it needs the
-- resend. A dead letter that was invalid, or rejected for its position or type, "yields" to a valid delivery.
CREATE OR REPLACE FUNCTION @extschema@._inbox_stored_copy(
    consumer text, claim_names text[], key text, has_payload boolean,
    OUT stored bigint, OUT name text, OUT is_dead boolean, OUT yields boolean)
LANGUAGE plpgsql AS $$
BEGIN
    FOREACH name IN ARRAY claim_names LOOP
        SELECT m.id, @extschema@._inbox_is_dead(m.state, m.next_attempt_at),
            m.rejected_because <> 'instance_ended' OR m.invalid IS NOT NULL AND m.forgiven_attempts = 0
        INTO stored, is_dead, yields
        FROM @extschema@.sequenced_message m
        WHERE m.message_type = @extschema@._inbox_type_of(name) AND m.idempotence_id = key
          AND (m.sequence_instance_id IS NOT NULL) = @extschema@._inbox_is_stream_name(name)
          AND consumer = coalesce(
              (SELECT i.name FROM @extschema@.sequence_instance i WHERE i.id = m.sequence_instance_id), consumer)
          AND NOT (has_payload AND name = claim_names[1] AND m.state = 'FAILED' AND m.attempts > 0
              AND m.payload IS NULL AND NOT m.is_tombstone);
        EXIT WHEN FOUND;
    END LOOP;
    yields := (yields AND is_dead AND has_payload AND name IN (claim_names[1], consumer)
        AND NOT @extschema@._inbox_is_substitute_id(key)) IS TRUE;
END $$;

-- Notes in the errors of a dead letter that a resend with another payload was dropped. Locks the record if it can.
CREATE OR REPLACE FUNCTION @extschema@._inbox_note_resend(stored bigint, new_payload bytea) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    entry jsonb := @extschema@._inbox_error_entry(
        format('a resend with a different payload was dropped (SHA-256 %s...)',
        left(encode(sha256(coalesce(new_payload, '')), 'hex'), 8)));
BEGIN
    UPDATE @extschema@.sequenced_message m SET errors = (entry || m.errors) - 10
    WHERE m.id = (
        SELECT o.id FROM @extschema@.sequenced_message o
        WHERE o.id = stored AND o.payload IS DISTINCT FROM new_payload
          AND o.errors #> '{0,error}' IS DISTINCT FROM entry #> '{0,error}'
        FOR UPDATE SKIP LOCKED);
END $$;

-- Reads all that an ordinary delivery needs in one statement, so that the other lookups only run if they can succeed.
CREATE OR REPLACE FUNCTION @extschema@._inbox_survey(
    name text, type text, key text, OUT is_paused boolean, OUT has_former boolean, OUT owner text,
    OUT is_stored boolean)
LANGUAGE plpgsql AS $$
BEGIN
    SELECT EXISTS (SELECT FROM @extschema@.inbox_paused_consumer p WHERE p.consumer = name),
        EXISTS (SELECT FROM @extschema@.sequence_former_type f WHERE f.sequence_name = name),
        (SELECT t.sequence_name FROM @extschema@.sequence_message_type t WHERE t.message_type = type),
        EXISTS (SELECT FROM @extschema@.sequenced_message m WHERE m.message_type = type AND m.idempotence_id = key)
    INTO is_paused, has_former, owner, is_stored;
END $$;

-- Raises an error if a delivery is invalid. Unless the caller "keeps" it: then "problem" is the message of the error,
-- and "has_key" says whether it can be stored in its context. One that was kept before is "stored", or not "is_new".
CREATE OR REPLACE FUNCTION @extschema@._inbox_validate(
    declared @extschema@.sequence_type, consumer text, context text, message @extschema@.sequenced_message,
    payload bytea, is_declared boolean, is_bound boolean, keeps boolean, INOUT stored bigint, INOUT is_new boolean,
    OUT problem text, OUT has_key boolean)
LANGUAGE plpgsql AS $$
DECLARE
    other      text;
    substitute text;
BEGIN
    has_key := false;
    PERFORM @extschema@._inbox_check_key('type', message.message_type, 'id', message.idempotence_id);
    PERFORM @extschema@._inbox_check_text('context', context, 1024) WHERE context IS NOT NULL;
    SELECT (SELECT i.name FROM @extschema@.sequence_instance i WHERE i.id = m.sequence_instance_id) INTO other
    FROM @extschema@.sequenced_message m
    WHERE m.message_type = message.message_type AND m.idempotence_id = message.idempotence_id
      AND m.sequence_instance_id IS NOT NULL AND context IS NOT NULL;
    IF other <> declared.name THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('sequence "%s" stores a message with the same type and id', @extschema@._inbox_shorten(other)),
            'A message type belongs to one sequence at most.',
            'Give each sequence its own type names, or declare streams without types.');
    ELSIF NOT is_bound THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('messages of two types have the id "%s"', @extschema@._inbox_shorten(message.idempotence_id)),
            'Without a context, the type is not part of the key.', 'Pass a context, or use ids that are unique.');
    ELSIF NOT is_new AND message.position >= 1 THEN     -- only a position shows that the claim is of another message
        PERFORM @extschema@._inbox_describe_duplicate(declared, context, message);
    END IF;
    has_key := true;
    IF is_new AND NOT is_declared THEN
        PERFORM @extschema@._inbox_raise_undeclared('message type', message.message_type);
    ELSIF is_new AND context IS NOT NULL AND @extschema@._inbox_has_positions(declared) THEN
        PERFORM @extschema@._inbox_check_position(declared.name, message.position);
    END IF;
    IF is_new AND (keeps OR stored IS NOT NULL) THEN
        PERFORM @extschema@._inbox_check_content(payload, message.message_key, message.headers);
    END IF;
    stored := NULL;
EXCEPTION
    WHEN data_exception OR undefined_object THEN
        substitute := @extschema@._inbox_substitute_id(context, message, payload);
        stored := coalesce(
            stored, (@extschema@._inbox_stored_copy(consumer, ARRAY[consumer], substitute, true)).stored);
        is_new := stored IS NULL AND NOT @extschema@._inbox_is_claimed(NULL, consumer, substitute);
        IF is_new AND NOT keeps THEN
            RAISE;
        END IF;
        problem := SQLERRM;
END $$;

-- Looks a delivery up, and validates it unless a "stored" copy decides about it. "intent" is 'take', 'put' or 'fail',
-- and the next three arguments are from _inbox_survey(). A wrong configuration always raises an error. For the last
-- two results, see _inbox_validate(). Expects the declarations to be locked, and takes the gate of the ring.
CREATE OR REPLACE FUNCTION @extschema@._inbox_screen(
    declared @extschema@.sequence_type, consumer text, context text, message @extschema@.sequenced_message,
    payload bytea, intent text, has_former boolean, owner text, is_stored boolean, OUT claim_names text[],
    OUT stored bigint, OUT is_new boolean, OUT problem text, OUT has_key boolean)
LANGUAGE plpgsql AS $$
DECLARE
    key         text := message.idempotence_id;
    is_valid    boolean := (@extschema@._inbox_is_valid_key(message.message_type, key)
        AND @extschema@._inbox_is_valid_key(consumer, coalesce(context, consumer))) IS TRUE;
    -- Whether it needs _inbox_validate(), and its subtransaction.
    is_odd      boolean := is_stored OR NOT is_valid;
    is_bound    boolean;
    is_declared boolean;
    result      record;
BEGIN
    claim_names := CASE
        WHEN context IS NULL AND declared.name IS NULL AND NOT has_former THEN ARRAY[consumer]
        ELSE @extschema@._inbox_claim_names(declared, consumer, context, message.label, has_former)
    END;
    IF is_stored OR has_former OR @extschema@._inbox_is_substitute_id(key)
        OR context IS NULL AND declared.name IS NOT NULL
    THEN
        IF @extschema@._inbox_is_substitute_id(key) THEN     -- an operator has retried it
            claim_names := claim_names || array_remove(ARRAY[consumer], claim_names[1]);
        ELSIF context IS NULL AND is_valid AND message.label IS NOT NULL AND NOT @extschema@._inbox_is_untyped(declared)
        THEN
            is_bound := @extschema@._inbox_sequence_of(message.label) IS DISTINCT FROM consumer
                OR @extschema@._inbox_bind_to_type(consumer, message.label, key);
        END IF;
        IF is_bound IS NOT FALSE THEN
            result := @extschema@._inbox_stored_copy(consumer, claim_names, key, message.is_tombstone IS NOT NULL);
            stored := result.stored;
            IF stored IS NOT NULL AND NOT result.yields THEN
                IF result.is_dead AND message.is_tombstone IS NOT NULL THEN
                    PERFORM @extschema@._inbox_note_resend(stored, payload);
                END IF;
                is_new := false;
                RETURN;
            END IF;
        END IF;
        is_odd := is_odd OR stored IS NOT NULL OR is_bound IS FALSE;
    END IF;

    is_new := true;
    IF context IS NOT NULL THEN
        IF declared.name IS NULL AND stored IS NULL THEN
            PERFORM @extschema@._inbox_raise_undeclared('sequence', consumer);
        ELSIF owner IS DISTINCT FROM consumer THEN
            is_declared := owner IS NULL AND @extschema@._inbox_is_untyped(declared)
                OR @extschema@._inbox_check_type(consumer, message.message_type);
        END IF;
        -- A duplicate needs no lock. But neither does a healthy line, so there the claim can tell.
        IF is_valid AND (intent <> 'take' OR declared.ordering <> 'arrival' OR NOT is_declared) THEN
            is_new := NOT @extschema@._inbox_is_claimed(declared, message.message_type, key);
            is_odd := is_odd OR NOT is_declared
                OR @extschema@._inbox_has_positions(declared)
                AND (is_new AND @extschema@._inbox_is_position(message.position)) IS NOT TRUE;
        END IF;
    END IF;
    IF is_new AND message.is_tombstone IS NULL THEN     -- a duplicate needs no payload
        is_new := NOT (is_valid AND @extschema@._inbox_is_claimed_as(claim_names, key));
        IF is_new THEN
            PERFORM @extschema@._inbox_raise_no_payload();
        END IF;
    END IF;
    IF is_odd OR intent = 'fail' THEN
        result := @extschema@._inbox_validate(
            declared, consumer, context, message, payload, is_declared, is_bound, intent = 'fail', stored, is_new);
        stored := result.stored;
        is_new := result.is_new;
        problem := result.problem;
        has_key := result.has_key;
    END IF;
END $$;
