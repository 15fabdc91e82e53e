-- Receiving the messages of declared sequences. Each edition has its own inbox_receive(), which calls _inbox_receive().

-- Returns the declaration of a message type, and checks the arguments of inbox_receive().
CREATE OR REPLACE FUNCTION @extschema@._inbox_declaration_for(type text, key text, context text) RETURNS @extschema@.sequence_type
LANGUAGE plpgsql AS $$
DECLARE
    declared @extschema@.sequence_type;
BEGIN
    PERFORM @extschema@._inbox_lock_declarations();
    IF @extschema@._inbox_is_valid_key(type, key) IS NOT TRUE THEN
        PERFORM @extschema@._inbox_check_key('message_type', type, 'idempotence_id', key);
    END IF;
    declared := @extschema@._inbox_declaration(@extschema@._inbox_sequence_of(type));
    IF declared.name IS NULL THEN
        PERFORM @extschema@._inbox_raise_undeclared('message type', type);
    ELSIF NOT @extschema@._inbox_is_valid_key(type, context) THEN
        PERFORM @extschema@._inbox_check_text('context_id', context, 1024);
    END IF;
    RETURN declared;
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_receive_message(
    message @extschema@.sequenced_message, context text,
    OUT decision text, OUT reason text, OUT sequence_instance_id bigint, OUT message_id bigint, OUT released boolean)
LANGUAGE plpgsql AS $$
DECLARE
    declared  @extschema@.sequence_type := @extschema@._inbox_declaration_for(message.message_type, message.idempotence_id, context);
    verdict   record;
    duplicate record;
    accepted  record;
BEGIN
    IF context IS NULL THEN
        decision := 'direct';
        released := false;
        RETURN;
    END IF;
    verdict := @extschema@._inbox_admit(
        declared, context, message.message_type, message.idempotence_id, @extschema@._inbox_given_position(declared, message.position), true);
    decision := verdict.decision;
    IF decision = 'duplicate' THEN
        duplicate := @extschema@._inbox_describe_duplicate(declared, context, message);
        reason := duplicate.reason;
        sequence_instance_id := duplicate.instance;
        message_id := duplicate.stored;
        released := duplicate.released;
    ELSE
        accepted := @extschema@._inbox_accept(
            declared, message, verdict.instance, verdict.place, verdict.decision, verdict.reason, verdict.rejected_because, true);
        reason := verdict.reason;
        sequence_instance_id := (verdict.instance).id;
        message_id := accepted.stored;
        released := accepted.released;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_receive(
    message_type text, idempotence_id text, context_id text,
    payload bytea DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    "position" bigint DEFAULT NULL, wait boolean DEFAULT true,
    OUT decision text, OUT reason text, OUT sequence_instance_id bigint, OUT message_id bigint, OUT released boolean)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    message     @extschema@.sequenced_message := @extschema@._inbox_new_message(message_type, idempotence_id, position, payload, message_key, headers);
    old_timeout text;
BEGIN
    IF wait THEN
        SELECT r.* INTO decision, reason, sequence_instance_id, message_id, released FROM @extschema@._inbox_receive_message(message, context_id) AS r;
    ELSE
        PERFORM @extschema@._inbox_check_text('wait', wait::text, 5);
        BEGIN
            old_timeout := @extschema@._inbox_set_lock_timeout('10ms');
            SELECT r.* INTO decision, reason, sequence_instance_id, message_id, released FROM @extschema@._inbox_receive_message(message, context_id) AS r;
            PERFORM @extschema@._inbox_set_lock_timeout(old_timeout);
        EXCEPTION
            WHEN lock_not_available THEN
                decision := 'in_flight';
                released := false;
        END;
    END IF;
    decision := @extschema@._inbox_count('sequence', message_type, decision);
END $$;
