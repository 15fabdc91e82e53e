-- Reads and checks the argument "messages" of a declaration.
-- Access: operator.

-- The boolean fields of a message type, and the ordering that reads each. "final" and "optional" say when an instance
-- is complete. The others are options, and go into sequence_type.options.
CREATE OR REPLACE FUNCTION @extschema@._inbox_flags() RETURNS TABLE (name text, ordering text, is_option boolean)
LANGUAGE sql IMMUTABLE AS $$
VALUES ('final', 'position', false), ('optional', 'conditions', false), ('startAnywhere', 'position', true),
    ('keepOrder', 'conditions', true)
$$;

CREATE OR REPLACE FUNCTION @extschema@._inbox_count_strings(document jsonb) RETURNS bigint
LANGUAGE sql IMMUTABLE
    RETURN (SELECT count(*) FROM jsonb_path_query(document, 'strict $.**.type()') AS t WHERE t = '"string"');

-- Raises an error about the argument "messages".
-- Access: any.
CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_bad_messages(detail text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM @extschema@._inbox_raise_invalid(
        'messages is not a valid array of message types', detail,
        'Pass for example [{"type": "order.placed"}, {"type": "order.paid", "releaseCondition": {"predecessor": '
        '"order.placed"}}].');
END $$;

-- Checks a release condition and returns the message types that it names.
CREATE OR REPLACE FUNCTION @extschema@._inbox_predecessors(condition jsonb, type text) RETURNS text[]
LANGUAGE plpgsql AS $$
DECLARE
    kind  text;
    part  jsonb;
    types text[] := '{}';
BEGIN
    IF jsonb_typeof(condition) = 'object' AND (SELECT count(*) FROM jsonb_object_keys(condition)) = 1 THEN
        kind := (SELECT jsonb_object_keys(condition));
    END IF;

    IF kind = 'predecessor' AND jsonb_typeof(condition -> kind) = 'string' THEN
        types := ARRAY[condition ->> kind];
    ELSIF kind IN ('and', 'or') AND jsonb_typeof(condition -> kind) = 'array' AND condition -> kind <> '[]' THEN
        FOR part IN SELECT jsonb_array_elements(condition -> kind) LOOP
            types := types || @extschema@._inbox_predecessors(part, type);
        END LOOP;
    ELSE
        PERFORM @extschema@._inbox_raise_invalid(
            format('the release condition of "%s" is not valid: %s', @extschema@._inbox_shorten(type),
                @extschema@._inbox_shorten(condition::text)),
            'A condition is {"predecessor": type}, {"and": [condition, ...]} or {"or": [condition, ...]}.',
            'Name at least one predecessor, or leave releaseCondition out.');
    END IF;
    RETURN types;
END $$;

-- Checks one element of "messages", and returns the row that declares it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_read_type(sequence text, message jsonb)
RETURNS @extschema@.sequence_message_type
LANGUAGE plpgsql AS $$
DECLARE
    type      text := message ->> 'type';
    condition jsonb := nullif(message -> 'releaseCondition', 'null');
    types     text[] := '{}';
    unknown   text;
BEGIN
    IF jsonb_typeof(message) <> 'object' THEN
        PERFORM @extschema@._inbox_raise_bad_messages(
            format('This element is not an object: %s', @extschema@._inbox_shorten(message::text)));
    END IF;
    SELECT field INTO unknown
    FROM jsonb_object_keys(message) AS field
    WHERE field NOT IN ('type', 'releaseCondition')
      AND field NOT IN (SELECT f.name FROM @extschema@._inbox_flags() AS f);
    IF FOUND THEN
        PERFORM @extschema@._inbox_raise_bad_messages(
            format('Unknown field "%s".', @extschema@._inbox_shorten(unknown)));
    ELSIF jsonb_typeof(message -> 'type') IS DISTINCT FROM 'string'
        OR EXISTS (SELECT FROM @extschema@._inbox_flags() AS f WHERE jsonb_typeof(message -> f.name) <> 'boolean')
    THEN
        PERFORM @extschema@._inbox_raise_bad_messages(
            format('"type" must be a string, and each option a boolean: %s',
                @extschema@._inbox_shorten(message::text)));
    END IF;
    PERFORM @extschema@._inbox_check_text('type', type, 512);
    IF condition IS NOT NULL THEN
        -- Limit the size of a condition, because it is evaluated again and again while messages are received.
        PERFORM @extschema@._inbox_check_limit(
            'releaseCondition', @extschema@._inbox_count_strings(condition), 1000, 'predecessors');
        -- Each type once, in the order in which the condition names them.
        types := ARRAY(
            SELECT p.type FROM unnest(@extschema@._inbox_predecessors(condition, type)) WITH ORDINALITY
                AS p (type, place)
            GROUP BY p.type ORDER BY min(p.place));
    END IF;
    RETURN ROW(type, sequence, condition, types);
END $$;

-- Checks that no type is declared twice, that all predecessors are declared, and that there is no cycle.
CREATE OR REPLACE FUNCTION @extschema@._inbox_check_order(types @extschema@.sequence_message_type[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    wrong      record;
    names      text[];
    successors text[];         -- of each type: the places of the types that wait for it, such as {2,5}
    blocked    integer[];      -- how many predecessors of each type are left
    free       integer[];
    waits_for  integer[];
    place      integer;
    successor  integer;
    path       text;
BEGIN
    SELECT t.message_type AS type INTO wrong FROM unnest(types) AS t GROUP BY t.message_type HAVING count(*) > 1
    LIMIT 1;
    IF FOUND THEN
        PERFORM @extschema@._inbox_raise_bad_messages(
            format('Message type "%s" is declared twice.', @extschema@._inbox_shorten(wrong.type)));
    END IF;
    SELECT t.message_type AS type, p.type AS predecessor INTO wrong
    FROM unnest(types) AS t CROSS JOIN unnest(t.predecessors) AS p (type)
    WHERE p.type NOT IN (SELECT o.message_type FROM unnest(types) AS o)
    LIMIT 1;
    IF FOUND THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('the release condition of "%s" names the unknown predecessor "%s"',
                @extschema@._inbox_shorten(wrong.type), @extschema@._inbox_shorten(wrong.predecessor)),
            'A predecessor must be a message type of the same sequence.', 'Declare it, or correct the name.');
    END IF;

    -- Removes the types without a remaining predecessor, one after the other. The types that are left have a cycle.
    WITH type AS (
        SELECT t.message_type AS name, t.predecessors, t.place
        FROM unnest(types) WITH ORDINALITY AS t (message_type, sequence_name, release_condition, predecessors, place))
    SELECT array_agg(t.name ORDER BY t.place), array_agg(cardinality(t.predecessors) ORDER BY t.place),
        array_agg(coalesce(s.places, '{}') ORDER BY t.place),
        array_agg(t.place ORDER BY t.place) FILTER (WHERE t.predecessors = '{}')
    INTO names, blocked, successors, free
    FROM type t
    LEFT JOIN (
        SELECT p.name, array_agg(o.place)::text AS places
        FROM type o CROSS JOIN unnest(o.predecessors) AS p (name)
        GROUP BY p.name) AS s ON s.name = t.name;
    place := 1;
    WHILE place <= cardinality(free) LOOP
        FOREACH successor IN ARRAY successors[free[place]]::integer[] LOOP
            blocked[successor] := blocked[successor] - 1;
            IF blocked[successor] = 0 THEN
                free := free || successor;
            END IF;
        END LOOP;
        place := place + 1;
    END LOOP;
    IF place > cardinality(names) OR names IS NULL THEN
        RETURN;
    END IF;

    -- There is a cycle. Find one for the error message: each type that is left waits for another such type, so after as
    -- many steps as there are types, we are inside a cycle.
    FOR other IN 1 .. cardinality(names) LOOP
        IF blocked[other] > 0 THEN
            FOREACH successor IN ARRAY successors[other]::integer[] LOOP
                waits_for[successor] := other;
            END LOOP;
            place := other;
        END IF;
    END LOOP;
    FOR step IN 1 .. cardinality(names) LOOP
        place := waits_for[place];
    END LOOP;
    path := names[place];
    successor := place;
    LOOP
        successor := waits_for[successor];
        path := path || ' waits for ' || names[successor];
        EXIT WHEN successor = place OR length(path) > 2000;
    END LOOP;
    PERFORM @extschema@._inbox_raise_invalid(
        'the release conditions form a cycle', path, 'Remove one of these predecessors.');
END $$;

-- Checks the element "messages" of a declaration, and returns the rows that declare its types.
CREATE OR REPLACE FUNCTION @extschema@._inbox_read_types(sequence text, messages jsonb)
RETURNS @extschema@.sequence_message_type[]
LANGUAGE plpgsql AS $$
DECLARE
    types @extschema@.sequence_message_type[];
BEGIN
    PERFORM @extschema@._inbox_check_limit('messages', jsonb_array_length(messages), 2000, 'message types');
    PERFORM @extschema@._inbox_check_limit('messages',
        @extschema@._inbox_count_strings(jsonb_path_query_array(messages, '$[*].releaseCondition')), 10000,
        'predecessors in all release conditions');
    -- Conditions may be nested 100 deep. Each takes two levels of JSON: an object and an array.
    IF jsonb_path_exists(messages, '$[*].releaseCondition.**{200 to last}') THEN
        PERFORM @extschema@._inbox_check_limit('messages', 101, 100, 'levels');
    END IF;
    types := ARRAY(
        SELECT @extschema@._inbox_read_type(sequence, element) FROM jsonb_array_elements(messages) AS element);
    PERFORM @extschema@._inbox_check_order(types);
    RETURN types;
END $$;
