-- inbox_take() and inbox_put(). poll.sql redelivers what they store.

-- Counts decisions as inbox_claim() and inbox_receive() do. Returns the decision.
CREATE OR REPLACE FUNCTION @extschema@._inbox_count_decisions(
    is_plain boolean, type text, decision text, messages bigint DEFAULT 1)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    ignored text;     -- PERFORM would be a statement for the executor
BEGIN
    ignored := @extschema@._inbox_count(
        CASE WHEN is_plain THEN 'consumer' ELSE 'sequence' END,
        CASE WHEN @extschema@._inbox_is_valid_key(type, type) THEN type END,
        CASE WHEN NOT is_plain THEN decision WHEN decision = 'duplicate' THEN 'claim_duplicate' ELSE 'claimed' END,
        messages);
    RETURN decision;
END $$;

-- Takes a message as a poll usually returns it: the head of a line without retries. Returns false in all other cases.
-- _inbox_claim_in_turn() would have the same result, with twice the statements. The library calls this, too.
-- Expects the declarations to be locked. Locks the instance.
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
    SELECT CASE WHEN m.message_type = type AND m.idempotence_id = key THEN m.id END INTO head
    FROM @extschema@.sequenced_message m
    WHERE m.sequence_instance_id = instance.id AND m.state = 'READY'
      AND (SELECT true FROM @extschema@._inbox_retries r WHERE r.instance = instance.id ORDER BY r.position LIMIT 1)
          IS NULL
    ORDER BY m.position, coalesce(m.arrival_id, m.id) LIMIT 1;
    RETURN head IS NOT NULL AND (@extschema@._inbox_hand_out(declared, instance, head, false)).id IS NOT NULL;
END $$;

-- Takes or puts one message, as "intent" says. For a paused consumer, a take stores the message and returns false.
-- Expects the declarations to be locked. Locks the instance, the claim and the record.
CREATE OR REPLACE FUNCTION @extschema@._inbox_deliver(
    intent text, declared @extschema@.sequence_type, consumer text, context text, message @extschema@.sequenced_message,
    payload bytea)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    key      text := message.idempotence_id;
    facts    record := @extschema@._inbox_survey(consumer, message.message_type, key);
    action   text := CASE WHEN facts.is_paused THEN 'put' ELSE intent END;
    screened record;
    claim    record;
    decision text := 'duplicate';
BEGIN
    IF action = 'take' AND facts.is_stored AND context IS NOT NULL
        AND @extschema@._inbox_take_head(declared, context, message.message_type, key)
    THEN
        RETURN true;
    END IF;
    screened := @extschema@._inbox_screen(
        declared, consumer, context, message, payload, action, facts.has_former, facts.owner, facts.is_stored);
    IF screened.stored IS NOT NULL AND action = 'take' THEN
        claim := @extschema@._inbox_claim_in_turn(screened.stored, context);
        IF claim.is_claimed THEN
            RETURN (@extschema@._inbox_hand_out(claim.declared, claim.instance, screened.stored, false)).id IS NOT NULL;
        END IF;
    ELSIF screened.stored IS NOT NULL AND intent = 'take' THEN     -- its lease must not expire during the pause
        claim := @extschema@._inbox_open_message(screened.stored, false);
        PERFORM @extschema@._inbox_end_lease((claim.instance).id, screened.stored);
    ELSIF screened.is_new AND context IS NOT NULL THEN
        decision := @extschema@._inbox_admit_delivery(
            declared, context, message, payload, screened.claim_names, facts.is_stored, action);
    ELSIF screened.is_new THEN
        claim := @extschema@._inbox_claim_delivery(NULL, NULL, consumer, screened.claim_names, key, facts.is_stored);
        decision := CASE WHEN claim.is_claimed THEN 'process' ELSE 'duplicate' END;
        IF claim.is_claimed AND action = 'put' THEN
            message.state := 'READY';
            PERFORM @extschema@._inbox_store_message(message, payload);
        ELSIF claim.is_claimed AND (claim.is_stored OR @extschema@._inbox_keeps_snapshot()) THEN
            PERFORM @extschema@._inbox_resolve_failure(consumer, key, NULL);
        END IF;
    END IF;
    decision := CASE WHEN decision = 'process' AND action = 'put' THEN 'buffered' ELSE decision END;
    decision := @extschema@._inbox_count_decisions(context IS NULL, message.message_type, decision);
    RETURN CASE intent WHEN 'take' THEN decision = 'process' ELSE decision <> 'duplicate' END;
END $$;

-- inbox_take() without its defaults. The library calls this for all that it does not do itself.
CREATE OR REPLACE FUNCTION @extschema@._inbox_take_message(
    consumer text, id text, context text, payload bytea, type text, "position" bigint, message_key bytea,
    headers jsonb, payload_text text)
RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_bitmapscan TO off AS $$
DECLARE
    declared @extschema@.sequence_type := @extschema@._inbox_consumer_declaration(consumer COLLATE "default");
    bytes    bytea := @extschema@._inbox_payload(payload, payload_text COLLATE "default");
    message  @extschema@.sequenced_message := @extschema@._inbox_delivery(
        declared, consumer COLLATE "default", id, context, CASE
            WHEN @extschema@._inbox_has_payload(payload, payload_text) THEN bytes IS NULL
        END,
        type, position, message_key, headers);
BEGIN
    RETURN @extschema@._inbox_guard_commit(
        @extschema@._inbox_deliver('take', declared, consumer COLLATE "default", context, message, bytes));
END $$;

CREATE OR REPLACE FUNCTION @extschema@.inbox_put(
    consumer text, id text, context text DEFAULT NULL, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    type text DEFAULT NULL, "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    declared @extschema@.sequence_type := @extschema@._inbox_consumer_declaration(consumer COLLATE "default");
    bytes    bytea := @extschema@._inbox_payload(payload, payload_text COLLATE "default");
BEGIN
    IF NOT @extschema@._inbox_has_payload(payload, payload_text) THEN
        PERFORM @extschema@._inbox_raise_no_payload();
    END IF;
    RETURN @extschema@._inbox_deliver('put', declared, consumer COLLATE "default", context,
        @extschema@._inbox_delivery(
            declared, consumer COLLATE "default", id, context, bytes IS NULL, type, position, message_key, headers),
        bytes);
END $$;
COMMENT ON FUNCTION @extschema@.inbox_put(text, text, text, bytea, text, bigint, bytea, jsonb, text) IS
    'stores a message for workers that call inbox_poll(); false: it is a duplicate';
