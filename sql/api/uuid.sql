-- All functions that take an id also take a uuid, which stands for its text. An untyped value is still a text, because
-- Postgres prefers that type. It prefers none for arrays, so inbox_claim_batch() takes texts only.

CREATE OR REPLACE FUNCTION @extschema@.inbox_claim(consumer text, message_id uuid) RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_claim(consumer, message_id::text);
COMMENT ON FUNCTION @extschema@.inbox_claim(text, uuid) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_claim(message_type text, idempotence_id uuid, sequence_instance_id bigint)
RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_claim(message_type, idempotence_id::text, sequence_instance_id);
COMMENT ON FUNCTION @extschema@.inbox_claim(text, uuid, bigint) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_try_claim(consumer text, message_id uuid) RETURNS text
LANGUAGE sql RETURN @extschema@.inbox_try_claim(consumer, message_id::text);
COMMENT ON FUNCTION @extschema@.inbox_try_claim(text, uuid) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_try_claim(
    message_type text, idempotence_id uuid, sequence_instance_id bigint)
RETURNS text
LANGUAGE sql RETURN @extschema@.inbox_try_claim(message_type, idempotence_id::text, sequence_instance_id);
COMMENT ON FUNCTION @extschema@.inbox_try_claim(text, uuid, bigint) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_annotate(consumer text, message_id uuid, attributes jsonb) RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_annotate(consumer, message_id::text, attributes);
COMMENT ON FUNCTION @extschema@.inbox_annotate(text, uuid, jsonb) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_release(consumer text, message_id uuid) RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_release(consumer, message_id::text);
COMMENT ON FUNCTION @extschema@.inbox_release(text, uuid) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_sequence(sequence_name text, context_id uuid) RETURNS bigint
LANGUAGE sql RETURN @extschema@.inbox_sequence(sequence_name, context_id::text);
COMMENT ON FUNCTION @extschema@.inbox_sequence(text, uuid) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_fail(
    message_type text, idempotence_id uuid, sequence_instance_id bigint DEFAULT NULL, error text DEFAULT NULL,
    retry_after interval DEFAULT NULL, payload bytea DEFAULT NULL, message_key bytea DEFAULT NULL,
    headers jsonb DEFAULT NULL, "position" bigint DEFAULT NULL)
RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_fail(
    message_type, idempotence_id::text, sequence_instance_id, error, retry_after, payload, message_key, headers,
    "position");
COMMENT ON FUNCTION @extschema@.inbox_fail(text, uuid, bigint, text, interval, bytea, bytea, jsonb, bigint) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_lookup(id1 text, id2 uuid)
RETURNS TABLE (
    kind text, claimed_at timestamptz, attributes jsonb, sequence_instance_id bigint, message_id bigint, state text,
    attempts integer, last_error text)
LANGUAGE sql STABLE ROWS 2
BEGIN ATOMIC
    SELECT * FROM @extschema@.inbox_lookup(id1, id2::text);
END;
COMMENT ON FUNCTION @extschema@.inbox_lookup(text, uuid) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_receive(
    message_type text, idempotence_id uuid, context_id text,
    payload bytea DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    "position" bigint DEFAULT NULL, wait boolean DEFAULT true,
    OUT decision text, OUT reason text, OUT sequence_instance_id bigint, OUT message_id bigint, OUT released boolean)
LANGUAGE sql
BEGIN ATOMIC
    SELECT * FROM @extschema@.inbox_receive(
        message_type, idempotence_id::text, context_id, payload, message_key, headers, "position", wait);
END;
COMMENT ON FUNCTION @extschema@.inbox_receive(text, uuid, text, bytea, bytea, jsonb, bigint, boolean) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_receive(
    message_type text, idempotence_id text, context_id uuid,
    payload bytea DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    "position" bigint DEFAULT NULL, wait boolean DEFAULT true,
    OUT decision text, OUT reason text, OUT sequence_instance_id bigint, OUT message_id bigint, OUT released boolean)
LANGUAGE sql
BEGIN ATOMIC
    SELECT * FROM @extschema@.inbox_receive(
        message_type, idempotence_id, context_id::text, payload, message_key, headers, "position", wait);
END;
COMMENT ON FUNCTION @extschema@.inbox_receive(text, text, uuid, bytea, bytea, jsonb, bigint, boolean) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_receive(
    message_type text, idempotence_id uuid, context_id uuid,
    payload bytea DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    "position" bigint DEFAULT NULL, wait boolean DEFAULT true,
    OUT decision text, OUT reason text, OUT sequence_instance_id bigint, OUT message_id bigint, OUT released boolean)
LANGUAGE sql
BEGIN ATOMIC
    SELECT * FROM @extschema@.inbox_receive(
        message_type, idempotence_id::text, context_id::text, payload, message_key, headers, "position", wait);
END;
COMMENT ON FUNCTION @extschema@.inbox_receive(text, uuid, uuid, bytea, bytea, jsonb, bigint, boolean) IS
    'the same for a uuid';

-- The consumer protocol takes a uuid as the id, as the context, or as both. The other arguments stay as they are.
DO $$
DECLARE
    overload record;
BEGIN
    FOR overload IN
        SELECT p.proname AS name, pg_get_function_result(p.oid) AS result, v.id, v.context,
            split_part(pg_get_function_arguments(p.oid), 'context text DEFAULT NULL::text', 2) AS other_arguments,
            substr(oidvectortypes(p.proargtypes), length('text, text, text') + 1) AS other_types,
            '"' || array_to_string(p.proargnames[4:], '", "') || '"' AS other_names
        FROM pg_proc p
        CROSS JOIN (VALUES ('uuid', 'text DEFAULT NULL'), ('text', 'uuid'), ('uuid', 'uuid')) AS v (id, context)
        WHERE p.oid IN (
            SELECT o.id FROM @extschema@._inbox_objects() o
            WHERE o.name IN ('inbox_take', 'inbox_put', 'inbox_record_failure', 'inbox_postpone')
              AND o.identity !~ ',uuid')
    LOOP
        EXECUTE format(
            'CREATE OR REPLACE FUNCTION @extschema@.%1$I(consumer text, id %s, context %s %s) RETURNS %s '
            'LANGUAGE sql RETURN @extschema@.%1$I(consumer, id::text, context::text, %6$s)',
            overload.name, overload.id, overload.context, overload.other_arguments, overload.result,
            overload.other_names);
        EXECUTE format(
            'COMMENT ON FUNCTION @extschema@.%I(text, %s, %s %s) IS %L',
            overload.name, overload.id, left(overload.context, 4), overload.other_types, 'the same for a uuid');
    END LOOP;
END $$;
