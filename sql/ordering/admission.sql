-- The admission of a new message with a context: its locks, its claim, and the decision of its ordering.

-- Does _inbox_arrival_claim() for a message that may replace its own failure, for which it needs the lock of that
-- line. Locks of instances come before claims: if a failure has started a line while this waited for the claim, the
-- inner block gives the claim back, and this begins again.
CREATE OR REPLACE FUNCTION @extschema@._inbox_arrival_reclaim(
    declared @extschema@.sequence_type, locked @extschema@.sequence_instance, context text, type text, key text,
    purpose text)
RETURNS record
LANGUAGE plpgsql AS $$
DECLARE
    line record;
BEGIN
    LOOP
        PERFORM @extschema@._inbox_lock_old_instance(declared, context, type, key);
        BEGIN
            line := @extschema@._inbox_arrival_claim(declared, locked, context, type, key, purpose);
            EXIT WHEN line.new_line IS NOT TRUE;
            RAISE SQLSTATE 'IB001';
        EXCEPTION
            WHEN SQLSTATE 'IB001' THEN NULL;
        END;
    END LOOP;
    RETURN line;
END $$;

-- Locks the context of a message, unless the caller passes its locked "instance", takes the claim, and decides. Returns
-- what _inbox_decide() returns, or the decision duplicate, or incoming if the message can only get its place later.
-- If the caller "will_process" the message as soon as it may run, its claim is marked as processed right away.
-- "is_stored" says whether the message may have a record, and afterwards whether it has one.
CREATE OR REPLACE FUNCTION @extschema@._inbox_admit(
    declared @extschema@.sequence_type, INOUT instance @extschema@.sequence_instance, context text, type text, key text,
    INOUT place bigint, will_process boolean, INOUT is_stored boolean, OUT decision text, OUT reason text,
    OUT rejected_because text)
LANGUAGE plpgsql AS $$
DECLARE
    purpose text := CASE WHEN will_process THEN 'processed' ELSE 'stored' END;
    line    record;
    lock    record;
    known   @extschema@.sequenced_message;
    verdict record;
BEGIN
    decision := 'duplicate';
    IF declared.ordering <> 'arrival' THEN
        IF is_stored AND @extschema@._inbox_has_line(declared) THEN
            PERFORM @extschema@._inbox_lock_old_instance(declared, context, type, key);
        END IF;
        instance := CASE
            WHEN instance.id IS NULL THEN @extschema@._inbox_lock_context(declared, context)
            ELSE coalesce(@extschema@._inbox_settle_few(declared, instance), instance)
        END;
        verdict := @extschema@._inbox_decide(declared, instance, type, key, place);
        IF NOT @extschema@._inbox_insert_claim(declared, type, key, instance.id,
            CASE verdict.decision WHEN 'process' THEN purpose ELSE 'stored' END)
        THEN
            RETURN;
        END IF;
        is_stored := @extschema@._inbox_is_stored(type, key);
    ELSE
        IF is_stored THEN
            line := @extschema@._inbox_arrival_reclaim(declared, instance, context, type, key, purpose);
        ELSE
            line := @extschema@._inbox_arrival_claim(declared, instance, context, type, key, purpose);
        END IF;
        IF NOT line.is_claimed THEN
            RETURN;
        END IF;
        is_stored := line.is_stored;
        IF (line.instance).id IS NULL AND line.new_line IS NOT TRUE THEN     -- nothing is in line
            decision := 'process';
            RETURN;
        END IF;
        instance := line.instance;
        decision := 'incoming';
        reason := 'waits for an earlier message of its context';
        IF line.new_line THEN     -- whoever has locked it may be waiting for this claim
            lock := @extschema@._inbox_try_lock_context(declared, context);
            instance := lock.instance;
            IF lock.is_busy THEN
                RETURN;
            END IF;
        END IF;
        IF is_stored THEN
            instance := @extschema@._inbox_settle(declared, instance);
            known := @extschema@._inbox_find_message(type, key, false);
            place := CASE WHEN known.sequence_instance_id = instance.id THEN known.position END;
        ELSE
            line.instance := @extschema@._inbox_settle_few(declared, instance);
            IF (line.instance).id IS NULL THEN
                RETURN;
            END IF;
            instance := line.instance;
        END IF;
        verdict := @extschema@._inbox_decide(declared, instance, type, key, place);
    END IF;
    instance := verdict.instance;
    place := verdict.place;
    decision := verdict.decision;
    reason := verdict.reason;
    rejected_because := verdict.rejected_because;
END $$;

-- What is known about a duplicate: its instance, its record, and a reason if it was first received elsewhere.
CREATE OR REPLACE FUNCTION @extschema@._inbox_describe_duplicate(
    declared @extschema@.sequence_type, context text, message @extschema@.sequenced_message,
    OUT instance bigint, OUT stored bigint, OUT reason text, OUT released boolean)
LANGUAGE plpgsql AS $$
DECLARE
    known         @extschema@.sequenced_message := @extschema@._inbox_find_message(
        message.message_type, message.idempotence_id, false);
    first_context text;
    here          @extschema@.sequence_instance;
BEGIN
    stored := known.id;
    instance := known.sequence_instance_id;
    IF declared.ordering = 'arrival' THEN
        SELECT i.* INTO here FROM @extschema@.sequence_instance i
        WHERE i.name = declared.name AND i.context_id = context AND (i.state = 'OPEN') IS TRUE;
        released := @extschema@._inbox_stores(coalesce(instance, here.id), 'READY');
        RETURN;
    END IF;
    instance := coalesce(instance, @extschema@._inbox_claiming_instance(message.message_type, message.idempotence_id));
    SELECT i.context_id INTO first_context FROM @extschema@.sequence_instance i WHERE i.id = instance;
    IF first_context IS DISTINCT FROM context THEN
        SELECT i.* INTO here FROM @extschema@.sequence_instance i
        WHERE i.name = declared.name AND i.context_id = context;
        instance := coalesce(instance, here.id);
        IF declared.ordering = 'position' THEN
            reason := @extschema@._inbox_position_of_duplicate(declared, here, message, context, first_context);
        END IF;
        reason := coalesce('the message was received in context "' || first_context || '"', reason);
    END IF;
    released := @extschema@._inbox_stores(instance, 'READY');
END $$;
