-- Claiming messages.

-- Claims a message for a plain consumer. Returns false for a duplicate.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_plain(consumer text, message_id text) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF @extschema@._inbox_is_valid_key(consumer, message_id) IS NOT TRUE THEN
        PERFORM @extschema@._inbox_check_key('consumer', consumer, 'message_id', message_id);
    END IF;
    IF @extschema@._inbox_insert_plain_claim(consumer, message_id) THEN
        PERFORM @extschema@._inbox_resolve_failure(consumer, message_id, NULL);
        RETURN true;
    END IF;
    RETURN false;
END $$;

-- Claims a sequenced message without marking it as processed: inbox_fail() can still give the claim back. Returns false
-- for a duplicate.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_sequenced(message_type text, idempotence_id text, sequence_instance_id bigint)
RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF @extschema@._inbox_is_valid_key(message_type, idempotence_id) IS NOT TRUE THEN
        PERFORM @extschema@._inbox_check_key('message_type', message_type, 'idempotence_id', idempotence_id);
    ELSIF NOT EXISTS (SELECT FROM @extschema@.sequence_instance i WHERE i.id = sequence_instance_id) THEN
        PERFORM @extschema@._inbox_raise_no_instance(sequence_instance_id);
    END IF;
    INSERT INTO @extschema@.sequential_inbox_idempotence AS c (message_type, idempotence_id, sequence_instance_id)
    VALUES (message_type, idempotence_id, sequence_instance_id)
    ON CONFLICT DO NOTHING;
    IF FOUND THEN
        PERFORM @extschema@._inbox_resolve_failure(message_type, idempotence_id, sequence_instance_id);
        RETURN true;
    END IF;
    RETURN false;
END $$;

-- Claims the messages in the order of their ids, so that two batches cannot deadlock.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_batch(consumer text, message_ids text[]) RETURNS boolean[]
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    is_latest boolean := current_setting('transaction_isolation') = 'read committed';
    claimed   text[];
    message   text;
BEGIN
    PERFORM @extschema@._inbox_check_text('consumer', consumer, 512);
    IF message_ids IS NULL THEN
        PERFORM @extschema@._inbox_check_text('message_ids', NULL, 0);
    END IF;
    PERFORM @extschema@._inbox_check_limit('message_ids', cardinality(message_ids), 1000000, 'elements');
    SELECT id INTO message FROM unnest(message_ids) AS id
    WHERE @extschema@._inbox_is_valid_key(consumer, id) IS NOT TRUE
    LIMIT 1;
    IF FOUND THEN
        PERFORM @extschema@._inbox_check_text('message_id', message, 1024);
    END IF;

    claimed := @extschema@._inbox_insert_plain_claims(
        consumer, ARRAY(SELECT DISTINCT id COLLATE "C" FROM unnest(message_ids) AS id ORDER BY 1));
    FOR message IN
        SELECT new.id FROM unnest(claimed) AS new (id)
        WHERE NOT is_latest OR EXISTS (
            SELECT FROM @extschema@.sequenced_message m WHERE m.message_type = consumer AND m.idempotence_id = new.id)
    LOOP
        PERFORM @extschema@._inbox_resolve_failure(consumer, message, NULL);
    END LOOP;

    RETURN ARRAY(
        SELECT c.id IS NOT NULL AND row_number() OVER (PARTITION BY given.id ORDER BY given.place) = 1
        FROM unnest(message_ids) WITH ORDINALITY AS given (id, place)
        LEFT JOIN unnest(claimed) AS c (id) ON c.id = given.id
        ORDER BY given.place);
END $$;

CREATE OR REPLACE FUNCTION @extschema@.inbox_annotate(consumer text, message_id text, attributes jsonb) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    size integer;
BEGIN
    PERFORM @extschema@._inbox_check_key('consumer', consumer, 'message_id', message_id);
    PERFORM @extschema@._inbox_check_text('attributes', jsonb_typeof(attributes), 10);
    IF jsonb_typeof(attributes) <> 'object' THEN
        PERFORM @extschema@._inbox_raise_invalid(
            'attributes must be a JSON object', format('The given value is of type %s.', jsonb_typeof(attributes)),
            'Pass for example ''{"source": "orders"}''.');
    END IF;
    SELECT octet_length((coalesce(c.attributes, '{}') || attributes)::text) INTO size
    FROM @extschema@._inbox_plain_claim c WHERE c.consumer = consumer AND c.message_id = message_id
    ORDER BY c.place DESC LIMIT 1;
    PERFORM @extschema@._inbox_check_limit('attributes', size, 1048576, 'bytes');
    RETURN @extschema@._inbox_update_plain_claim(consumer, message_id, NULL, NULL, attributes);
END $$;
COMMENT ON FUNCTION @extschema@.inbox_annotate(text, text, jsonb) IS
    'merges attributes into the claim of a plain consumer; false: there is no such claim';

CREATE OR REPLACE FUNCTION @extschema@.inbox_release(consumer text, message_id text) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    claim record;
BEGIN
    PERFORM @extschema@._inbox_check_key('consumer', consumer, 'message_id', message_id);
    claim := @extschema@._inbox_delete_plain_claim(consumer, message_id, true);
    IF claim.is_deleted THEN
        DELETE FROM @extschema@.sequenced_message m      -- the trace of inbox_skip()
        WHERE m.message_type = consumer AND m.idempotence_id = message_id AND m.sequence_instance_id IS NULL;
    END IF;
    RETURN claim.is_deleted;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_release(text, text) IS
    'deletes the claim of a plain consumer, so that a replay is processed again; false: there is no such claim';

CREATE OR REPLACE FUNCTION @extschema@.inbox_sequence(sequence_name text, context_id text) RETURNS bigint
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    declared @extschema@.sequence_type;
    instance bigint;
BEGIN
    PERFORM @extschema@._inbox_check_key('sequence_name', sequence_name, 'context_id', context_id);
    SELECT i.id INTO instance
    FROM @extschema@.sequence_instance i
    WHERE i.name = sequence_name AND i.context_id = context_id;
    IF FOUND THEN
        RETURN instance;
    END IF;

    -- This only locks the table, so that the declaration cannot change after it was read.
    UPDATE @extschema@.sequence_instance i SET state = i.state WHERE false;
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        -- Raises 40001 if the sequence was declared again after this transaction's snapshot.
        PERFORM FROM @extschema@.sequence_type s WHERE s.name = sequence_name FOR SHARE;
    END IF;
    SELECT s.* INTO declared FROM @extschema@.sequence_type s WHERE s.name = sequence_name;
    IF NOT FOUND THEN
        PERFORM @extschema@._inbox_raise_undeclared('sequence', sequence_name);
    END IF;
    RETURN (@extschema@._inbox_lock_context(sequence_name, declared.ordering, context_id)).id;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_sequence(text, text) IS
    'returns the id of the sequence instance of a context, and creates the instance if there is none';

CREATE OR REPLACE FUNCTION @extschema@.inbox_annotate(consumer text, message_id uuid, attributes jsonb) RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_annotate(consumer, message_id::text, attributes);
COMMENT ON FUNCTION @extschema@.inbox_annotate(text, uuid, jsonb) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_release(consumer text, message_id uuid) RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_release(consumer, message_id::text);
COMMENT ON FUNCTION @extschema@.inbox_release(text, uuid) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_sequence(sequence_name text, context_id uuid) RETURNS bigint
LANGUAGE sql RETURN @extschema@.inbox_sequence(sequence_name, context_id::text);
COMMENT ON FUNCTION @extschema@.inbox_sequence(text, uuid) IS 'the same for a uuid';
