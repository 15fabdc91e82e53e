-- Overloads that take an id or context as a uuid, which stands for its text. An untyped argument still selects the text
-- version, because Postgres prefers that type. It has no such preference among array types, so a uuid[] overload would
-- make calls ambiguous, and inbox_claim_batch() takes texts only.
--
-- Each one has the arguments and the result of its text version, which a test checks. A uuid has no default, so that a
-- call without it is not ambiguous.

CREATE OR REPLACE FUNCTION @extschema@.inbox_annotate(consumer text, message_id uuid, attributes jsonb) RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_annotate(consumer, message_id::text, attributes);
COMMENT ON FUNCTION @extschema@.inbox_annotate(text, uuid, jsonb) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_claim(consumer text, message_id uuid) RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_claim(consumer, message_id::text);
COMMENT ON FUNCTION @extschema@.inbox_claim(text, uuid) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_claim(message_type text, idempotence_id uuid, sequence_instance_id bigint)
RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_claim(message_type, idempotence_id::text, sequence_instance_id);
COMMENT ON FUNCTION @extschema@.inbox_claim(text, uuid, bigint) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_fail(
    message_type text, idempotence_id uuid, sequence_instance_id bigint DEFAULT NULL, error text DEFAULT NULL,
    retry_after interval DEFAULT NULL, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL, "position" bigint DEFAULT NULL)
RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_fail(
    message_type, idempotence_id::text, sequence_instance_id, error, retry_after, payload, message_key, headers,
    "position");
COMMENT ON FUNCTION @extschema@.inbox_fail(text, uuid, bigint, text, interval, bytea, bytea, jsonb, bigint) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_fail(
    message_type varchar, idempotence_id uuid, sequence_instance_id bigint DEFAULT NULL, error text DEFAULT NULL,
    retry_after interval DEFAULT NULL, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL, "position" bigint DEFAULT NULL,
    payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_fail(
    message_type, idempotence_id::text, sequence_instance_id, error, retry_after, payload, message_key, headers,
    "position", payload_text);
COMMENT ON FUNCTION @extschema@.inbox_fail(varchar, uuid, bigint, text, interval, bytea, bytea, jsonb, bigint, text) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_lookup(id1 text, id2 uuid)
RETURNS TABLE (
    kind text, claimed_at timestamptz, attributes jsonb, sequence_instance_id bigint, message_id bigint, state text,
    attempts integer, last_error text)
LANGUAGE sql STABLE ROWS 2 BEGIN ATOMIC
    SELECT * FROM @extschema@.inbox_lookup(id1, id2::text);
END;
COMMENT ON FUNCTION @extschema@.inbox_lookup(text, uuid) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_postpone(
    consumer text, id text, context uuid, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    delay interval DEFAULT NULL, type text DEFAULT NULL, "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL,
    headers jsonb DEFAULT NULL, payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS text
LANGUAGE sql RETURN @extschema@.inbox_postpone(
    consumer, id, context::text, payload, delay, type, "position", message_key, headers, payload_text);
COMMENT ON FUNCTION @extschema@.inbox_postpone(text, text, uuid, bytea, interval, text, bigint, bytea, jsonb, text) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_postpone(
    consumer text, id uuid, context text DEFAULT NULL, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    delay interval DEFAULT NULL, type text DEFAULT NULL, "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL,
    headers jsonb DEFAULT NULL, payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS text
LANGUAGE sql RETURN @extschema@.inbox_postpone(
    consumer, id::text, context, payload, delay, type, "position", message_key, headers, payload_text);
COMMENT ON FUNCTION @extschema@.inbox_postpone(text, uuid, text, bytea, interval, text, bigint, bytea, jsonb, text) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_postpone(
    consumer text, id uuid, context uuid, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    delay interval DEFAULT NULL, type text DEFAULT NULL, "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL,
    headers jsonb DEFAULT NULL, payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS text
LANGUAGE sql RETURN @extschema@.inbox_postpone(
    consumer, id::text, context::text, payload, delay, type, "position", message_key, headers, payload_text);
COMMENT ON FUNCTION @extschema@.inbox_postpone(text, uuid, uuid, bytea, interval, text, bigint, bytea, jsonb, text) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_put(
    consumer text, id text, context uuid, payload bytea DEFAULT @extschema@._inbox_no_payload(), type text DEFAULT NULL,
    "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_put(
    consumer, id, context::text, payload, type, "position", message_key, headers, payload_text);
COMMENT ON FUNCTION @extschema@.inbox_put(text, text, uuid, bytea, text, bigint, bytea, jsonb, text) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_put(
    consumer text, id uuid, context text DEFAULT NULL, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    type text DEFAULT NULL, "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_put(
    consumer, id::text, context, payload, type, "position", message_key, headers, payload_text);
COMMENT ON FUNCTION @extschema@.inbox_put(text, uuid, text, bytea, text, bigint, bytea, jsonb, text) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_put(
    consumer text, id uuid, context uuid, payload bytea DEFAULT @extschema@._inbox_no_payload(), type text DEFAULT NULL,
    "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_put(
    consumer, id::text, context::text, payload, type, "position", message_key, headers, payload_text);
COMMENT ON FUNCTION @extschema@.inbox_put(text, uuid, uuid, bytea, text, bigint, bytea, jsonb, text) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_receive(
    message_type text, idempotence_id text, context_id uuid, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL, "position" bigint DEFAULT NULL,
    wait boolean DEFAULT true, OUT decision text, OUT reason text, OUT sequence_instance_id bigint,
    OUT message_id bigint, OUT released boolean)
LANGUAGE sql BEGIN ATOMIC
    SELECT * FROM @extschema@.inbox_receive(
        message_type, idempotence_id, context_id::text, payload, message_key, headers, "position", wait);
END;
COMMENT ON FUNCTION @extschema@.inbox_receive(text, text, uuid, bytea, bytea, jsonb, bigint, boolean) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_receive(
    message_type text, idempotence_id uuid, context_id text, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL, "position" bigint DEFAULT NULL,
    wait boolean DEFAULT true, OUT decision text, OUT reason text, OUT sequence_instance_id bigint,
    OUT message_id bigint, OUT released boolean)
LANGUAGE sql BEGIN ATOMIC
    SELECT * FROM @extschema@.inbox_receive(
        message_type, idempotence_id::text, context_id, payload, message_key, headers, "position", wait);
END;
COMMENT ON FUNCTION @extschema@.inbox_receive(text, uuid, text, bytea, bytea, jsonb, bigint, boolean) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_receive(
    message_type text, idempotence_id uuid, context_id uuid, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL, "position" bigint DEFAULT NULL,
    wait boolean DEFAULT true, OUT decision text, OUT reason text, OUT sequence_instance_id bigint,
    OUT message_id bigint, OUT released boolean)
LANGUAGE sql BEGIN ATOMIC
    SELECT * FROM @extschema@.inbox_receive(
        message_type, idempotence_id::text, context_id::text, payload, message_key, headers, "position", wait);
END;
COMMENT ON FUNCTION @extschema@.inbox_receive(text, uuid, uuid, bytea, bytea, jsonb, bigint, boolean) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_receive(
    message_type varchar, idempotence_id text, context_id uuid, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL, "position" bigint DEFAULT NULL,
    wait boolean DEFAULT true, sequence_name text DEFAULT NULL, OUT decision text, OUT reason text,
    OUT sequence_instance_id bigint, OUT message_id bigint, OUT released boolean)
LANGUAGE sql BEGIN ATOMIC
    SELECT * FROM @extschema@.inbox_receive(
        message_type, idempotence_id, context_id::text, payload, message_key, headers, "position", wait,
        sequence_name);
END;
COMMENT ON FUNCTION @extschema@.inbox_receive(varchar, text, uuid, bytea, bytea, jsonb, bigint, boolean, text) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_receive(
    message_type varchar, idempotence_id uuid, context_id text, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL, "position" bigint DEFAULT NULL,
    wait boolean DEFAULT true, sequence_name text DEFAULT NULL, OUT decision text, OUT reason text,
    OUT sequence_instance_id bigint, OUT message_id bigint, OUT released boolean)
LANGUAGE sql BEGIN ATOMIC
    SELECT * FROM @extschema@.inbox_receive(
        message_type, idempotence_id::text, context_id, payload, message_key, headers, "position", wait,
        sequence_name);
END;
COMMENT ON FUNCTION @extschema@.inbox_receive(varchar, uuid, text, bytea, bytea, jsonb, bigint, boolean, text) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_receive(
    message_type varchar, idempotence_id uuid, context_id uuid, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL, "position" bigint DEFAULT NULL,
    wait boolean DEFAULT true, sequence_name text DEFAULT NULL, OUT decision text, OUT reason text,
    OUT sequence_instance_id bigint, OUT message_id bigint, OUT released boolean)
LANGUAGE sql BEGIN ATOMIC
    SELECT * FROM @extschema@.inbox_receive(
        message_type, idempotence_id::text, context_id::text, payload, message_key, headers, "position", wait,
        sequence_name);
END;
COMMENT ON FUNCTION @extschema@.inbox_receive(varchar, uuid, uuid, bytea, bytea, jsonb, bigint, boolean, text) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_record_failure(
    consumer text, id text, context uuid, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    error text DEFAULT NULL, type text DEFAULT NULL, "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL,
    headers jsonb DEFAULT NULL, payload_text text DEFAULT @extschema@._inbox_no_payload_text(),
    max_attempts integer DEFAULT 10, backoff interval DEFAULT '10 seconds', sqlstate text DEFAULT NULL)
RETURNS text
LANGUAGE sql RETURN @extschema@.inbox_record_failure(
    consumer, id, context::text, payload, error, type, "position", message_key, headers, payload_text, max_attempts,
    backoff, sqlstate);
COMMENT ON FUNCTION @extschema@.inbox_record_failure(
    text, text, uuid, bytea, text, text, bigint, bytea, jsonb, text, integer, interval, text) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_record_failure(
    consumer text, id uuid, context text DEFAULT NULL, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    error text DEFAULT NULL, type text DEFAULT NULL, "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL,
    headers jsonb DEFAULT NULL, payload_text text DEFAULT @extschema@._inbox_no_payload_text(),
    max_attempts integer DEFAULT 10, backoff interval DEFAULT '10 seconds', sqlstate text DEFAULT NULL)
RETURNS text
LANGUAGE sql RETURN @extschema@.inbox_record_failure(
    consumer, id::text, context, payload, error, type, "position", message_key, headers, payload_text, max_attempts,
    backoff, sqlstate);
COMMENT ON FUNCTION @extschema@.inbox_record_failure(
    text, uuid, text, bytea, text, text, bigint, bytea, jsonb, text, integer, interval, text) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_record_failure(
    consumer text, id uuid, context uuid, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    error text DEFAULT NULL, type text DEFAULT NULL, "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL,
    headers jsonb DEFAULT NULL, payload_text text DEFAULT @extschema@._inbox_no_payload_text(),
    max_attempts integer DEFAULT 10, backoff interval DEFAULT '10 seconds', sqlstate text DEFAULT NULL)
RETURNS text
LANGUAGE sql RETURN @extschema@.inbox_record_failure(
    consumer, id::text, context::text, payload, error, type, "position", message_key, headers, payload_text,
    max_attempts, backoff, sqlstate);
COMMENT ON FUNCTION @extschema@.inbox_record_failure(
    text, uuid, uuid, bytea, text, text, bigint, bytea, jsonb, text, integer, interval, text) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_release(consumer text, message_id uuid) RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_release(consumer, message_id::text);
COMMENT ON FUNCTION @extschema@.inbox_release(text, uuid) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_sequence(sequence_name text, context_id uuid) RETURNS bigint
LANGUAGE sql RETURN @extschema@.inbox_sequence(sequence_name, context_id::text);
COMMENT ON FUNCTION @extschema@.inbox_sequence(text, uuid) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_take(
    consumer text, id text, context uuid, payload bytea DEFAULT @extschema@._inbox_no_payload(), type text DEFAULT NULL,
    "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_take(
    consumer, id, context::text, payload, type, "position", message_key, headers, payload_text);
COMMENT ON FUNCTION @extschema@.inbox_take(text, text, uuid, bytea, text, bigint, bytea, jsonb, text) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_take(
    consumer text, id uuid, context text DEFAULT NULL, payload bytea DEFAULT @extschema@._inbox_no_payload(),
    type text DEFAULT NULL, "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_take(
    consumer, id::text, context, payload, type, "position", message_key, headers, payload_text);
COMMENT ON FUNCTION @extschema@.inbox_take(text, uuid, text, bytea, text, bigint, bytea, jsonb, text) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_take(
    consumer text, id uuid, context uuid, payload bytea DEFAULT @extschema@._inbox_no_payload(), type text DEFAULT NULL,
    "position" bigint DEFAULT NULL, message_key bytea DEFAULT NULL, headers jsonb DEFAULT NULL,
    payload_text text DEFAULT @extschema@._inbox_no_payload_text())
RETURNS boolean
LANGUAGE sql RETURN @extschema@.inbox_take(
    consumer, id::text, context::text, payload, type, "position", message_key, headers, payload_text);
COMMENT ON FUNCTION @extschema@.inbox_take(text, uuid, uuid, bytea, text, bigint, bytea, jsonb, text) IS
    'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_try_claim(consumer text, message_id uuid) RETURNS text
LANGUAGE sql RETURN @extschema@.inbox_try_claim(consumer, message_id::text);
COMMENT ON FUNCTION @extschema@.inbox_try_claim(text, uuid) IS 'the same for a uuid';

CREATE OR REPLACE FUNCTION @extschema@.inbox_try_claim(
    message_type text, idempotence_id uuid, sequence_instance_id bigint)
RETURNS text
LANGUAGE sql RETURN @extschema@.inbox_try_claim(message_type, idempotence_id::text, sequence_instance_id);
COMMENT ON FUNCTION @extschema@.inbox_try_claim(text, uuid, bigint) IS 'the same for a uuid';
