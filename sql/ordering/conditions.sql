-- Ordering by release conditions.

-- Evaluates a release condition. The keys of "passed" are the message types that do not block any more. Their number makes
-- little difference, which it would with an array.
CREATE OR REPLACE FUNCTION @extschema@._inbox_condition_holds(condition jsonb, passed jsonb) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    part jsonb;
BEGIN
    IF condition ? 'predecessor' THEN
        RETURN passed ? (condition ->> 'predecessor');
    END IF;
    FOR part IN SELECT jsonb_array_elements(coalesce(condition -> 'and', condition -> 'or')) LOOP
        IF @extschema@._inbox_condition_holds(part, passed) = (condition ? 'or') THEN
            RETURN condition ? 'or';
        END IF;
    END LOOP;
    RETURN condition ? 'and';
END $$;

-- Of the given message types, returns those that do not block their successors in an instance any more.
CREATE OR REPLACE FUNCTION @extschema@._inbox_passed_types(instance bigint, types text[]) RETURNS text[]
LANGUAGE plpgsql AS $$
DECLARE
    passed text[];
BEGIN
    passed := @extschema@._inbox_processed_types(instance, types);
    IF passed = types OR NOT @extschema@._inbox_stores(instance, 'FAILED') THEN
        RETURN passed;
    END IF;
    -- With on_failure => 'skip', a failure that nothing will retry does not block either.
    RETURN passed || ARRAY(
        SELECT m.message_type
        FROM @extschema@.sequenced_message m
        JOIN @extschema@.sequence_message_type t ON t.message_type = m.message_type
        JOIN @extschema@.sequence_type s ON s.name = t.sequence_name
        WHERE m.sequence_instance_id = instance AND m.state = 'FAILED' AND m.next_attempt_at IS NULL
          AND NOT m.rejected AND s.on_failure = 'skip' AND m.message_type = ANY (types));
END $$;

-- Returns the predecessors that a message type still waits for in an instance, or NULL if its release condition holds.
CREATE OR REPLACE FUNCTION @extschema@._inbox_missing_types(instance bigint, condition jsonb, predecessors text[])
RETURNS text[]
LANGUAGE plpgsql AS $$
DECLARE
    passed text[];
    keys   jsonb;
BEGIN
    passed := @extschema@._inbox_passed_types(instance, predecessors);
    IF passed = predecessors THEN
        RETURN NULL;
    ELSIF passed = '{}' THEN
        RETURN predecessors;
    END IF;
    keys := jsonb_object(passed, passed);
    IF @extschema@._inbox_condition_holds(condition, keys) THEN
        RETURN NULL;
    END IF;
    RETURN ARRAY(SELECT type FROM unnest(predecessors) AS type WHERE NOT keys ? type);
END $$;
DROP FUNCTION IF EXISTS @extschema@._inbox_condition_holds(jsonb, text[]);
