-- inbox_take() and inbox_put(). poll.sql redelivers what they store.

-- Counts decisions as inbox_claim() and inbox_receive() do.
CREATE OR REPLACE FUNCTION @extschema@._inbox_count_decisions(
    is_plain boolean, type text, decision text, messages bigint DEFAULT 1)
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM @extschema@._inbox_count_many(CASE WHEN is_plain THEN 'consumer' ELSE 'sequence' END, CASE
        WHEN @extschema@._inbox_is_valid_key(type, type) THEN type END,
        CASE WHEN NOT is_plain THEN decision WHEN decision = 'duplicate' THEN 'claim_duplicate'
            ELSE 'claimed' END, messages);
END $$;

-- Takes a message as a poll usually returns it: the head of a context with nothing FAILED or INCOMING, which sort
-- before READY. Returns false in all other cases. _inbox_take() would have the same result, with twice the statements.
CREATE OR REPLACE FUNCTION @extschema@._inbox_take_head(
    declared @extschema@.sequence_type, context text, type text, key text)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    instance @extschema@.sequence_instance;
    first    record;
BEGIN
    UPDATE @extschema@.sequence_instance i SET state = i.state     -- see _inbox_lock_instance()
    WHERE (i.name = declared.name AND i.context_id = context) IS TRUE AND i.id = (
        SELECT m.sequence_instance_id FROM @extschema@.sequenced_message m
        WHERE m.message_type = type AND m.idempotence_id = key AND (m.state = 'READY') IS TRUE LIMIT 1)
    RETURNING i.* INTO instance;
    SELECT m.id, m.state = 'READY' AND m.message_type = type AND m.idempotence_id = key AS is_head INTO first
    FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = instance.id
    ORDER BY m.state, m.position, m.created_at LIMIT 1;
    RETURN CASE WHEN first.is_head
        THEN (@extschema@._inbox_hand_out(declared, instance, first.id, false)).id END IS NOT NULL;
END $$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_take(
    declared @extschema@.sequence_type, consumer text, context text, message @extschema@.sequenced_message,
    payload bytea)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    screened record := @extschema@._inbox_screen(declared, consumer, context, message, payload, 'take');
    turn     record;
    decision text := 'duplicate';
BEGIN
    IF screened.stored IS NOT NULL THEN
        turn := @extschema@._inbox_claim_in_turn(screened.stored, context);
        IF turn.is_claimed THEN
            RETURN (@extschema@._inbox_hand_out(turn.declared, turn.instance, screened.stored, false)).id IS NOT NULL;
        END IF;
    ELSIF screened.is_new AND context IS NULL THEN
        IF @extschema@._inbox_claim_delivery(NULL, NULL, consumer, screened.claim_names, message.idempotence_id) THEN
            PERFORM @extschema@._inbox_resolve_failure(consumer, message.idempotence_id, NULL);
            decision := 'process';
        END IF;
    ELSIF screened.is_new THEN
        decision := @extschema@._inbox_admit_delivery(
            declared, context, message, payload, screened.claim_names, 'take');
    END IF;
    PERFORM @extschema@._inbox_count_decisions(context IS NULL, message.message_type, decision);
    RETURN decision = 'process';
END $$;

-- inbox_take() without its defaults. The library calls this for all that it does not do itself.
CREATE OR REPLACE FUNCTION @extschema@._inbox_take_message(
    consumer text, id text, context text, payload bytea, type text, "position" bigint, message_key bytea,
    headers jsonb, payload_text text)
RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_bitmapscan TO off AS $$
DECLARE
    declared @extschema@.sequence_type := @extschema@._inbox_consumer_declaration(consumer);
    bytes    bytea := @extschema@._inbox_payload(payload, payload_text);
    key_type text := @extschema@._inbox_key_type(@extschema@._inbox_is_untyped(declared), consumer, context, type);
BEGIN
    IF context IS NOT NULL AND @extschema@._inbox_is_stored(key_type, id)
        AND @extschema@._inbox_take_head(declared, context, key_type, id)
    THEN
        RETURN @extschema@._inbox_guard_commit(true);
    END IF;
    RETURN @extschema@._inbox_guard_commit(@extschema@._inbox_take(
        declared, consumer, context,
        @extschema@._inbox_delivery(declared, consumer, id, context, bytes, type, position, message_key, headers),
        bytes));
END $$;

-- A running handler has locked its instance. Instead of waiting for it, this stores the message as INCOMING, and the
-- next transaction that has the lock gives it its place. Only the resend of a failed message waits, because it already
-- has a place.
CREATE OR REPLACE FUNCTION @extschema@._inbox_put(
    declared @extschema@.sequence_type, consumer text, context text, message @extschema@.sequenced_message,
    payload bytea)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    screened record := @extschema@._inbox_screen(declared, consumer, context, message, payload, 'put');
    busy     bigint;
    decision text := 'duplicate';
BEGIN
    IF screened.is_new AND context IS NOT NULL
        AND NOT @extschema@._inbox_is_stored(message.message_type, message.idempotence_id)
    THEN
        busy := @extschema@._inbox_busy_instance(consumer, context);
    END IF;
    IF screened.is_new AND (context IS NULL OR busy IS NOT NULL) THEN
        IF @extschema@._inbox_claim_delivery(
            CASE WHEN busy IS NOT NULL THEN declared END, busy, consumer, screened.claim_names, message.idempotence_id)
        THEN
            message.sequence_instance_id := busy;
            message.state := CASE WHEN busy IS NULL THEN 'READY' ELSE 'INCOMING' END;
            PERFORM @extschema@._inbox_store_message(message, payload);
            decision := 'buffered';
        END IF;
    ELSIF screened.is_new THEN
        decision := replace(
            @extschema@._inbox_admit_delivery(declared, context, message, payload, screened.claim_names, 'put'),
            'process', 'buffered');
    END IF;
    PERFORM @extschema@._inbox_count_decisions(context IS NULL, message.message_type, decision);
    RETURN decision <> 'duplicate';
END $$;

CREATE OR REPLACE FUNCTION @extschema@.inbox_put(
    consumer text, id text, context text DEFAULT NULL, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    type text DEFAULT NULL,
    "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    declared @extschema@.sequence_type := @extschema@._inbox_consumer_declaration(consumer);
    bytes    bytea := @extschema@._inbox_payload(payload, payload_text);
BEGIN
    RETURN @extschema@._inbox_put(
        declared, consumer, context,
        @extschema@._inbox_delivery(declared, consumer, id, context, bytes, type, position, message_key, headers),
        bytes);
END $$;
COMMENT ON FUNCTION @extschema@.inbox_put(text, text, text, bytea, text, bigint, bytea, jsonb, text) IS
    'stores a message for workers that call inbox_poll(); false: it is a duplicate';
