-- Declared sequences.

-- Raises an error about the argument "messages".
CREATE OR REPLACE FUNCTION @extschema@._inbox_raise_bad_messages(detail text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM @extschema@._inbox_raise_invalid(
        'messages is not a valid array of message types', detail,
        'Pass for example [{"type": "order.placed"}, {"type": "order.paid", "releaseCondition": {"predecessor": "order.placed"}}].');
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
            format('the release condition of "%s" is not valid: %s', @extschema@._inbox_shorten(type), @extschema@._inbox_shorten(condition::text)),
            'A condition is {"predecessor": type}, {"and": [condition, ...]} or {"or": [condition, ...]}.',
            'Name at least one predecessor, or leave releaseCondition out.');
    END IF;
    RETURN types;
END $$;

-- Checks one element of "messages", and returns the row that declares it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_read_type(sequence text, message jsonb) RETURNS @extschema@.sequence_message_type
LANGUAGE plpgsql AS $$
DECLARE
    type      text := message ->> 'type';
    condition jsonb := nullif(message -> 'releaseCondition', 'null');
    types     text[] := '{}';
    unknown   text;
BEGIN
    IF jsonb_typeof(message) <> 'object' THEN
        PERFORM @extschema@._inbox_raise_bad_messages(format('This element is not an object: %s', @extschema@._inbox_shorten(message::text)));
    END IF;
    SELECT field INTO unknown
    FROM jsonb_object_keys(message) AS field
    WHERE field NOT IN ('type', 'releaseCondition', 'optional', 'final');
    IF FOUND THEN
        PERFORM @extschema@._inbox_raise_bad_messages(format('Unknown field "%s".', @extschema@._inbox_shorten(unknown)));
    ELSIF jsonb_typeof(message -> 'type') IS DISTINCT FROM 'string'
        OR coalesce(jsonb_typeof(message -> 'optional'), 'boolean') <> 'boolean'
        OR coalesce(jsonb_typeof(message -> 'final'), 'boolean') <> 'boolean'
    THEN
        PERFORM @extschema@._inbox_raise_bad_messages(
            format('"type" must be a string, "optional" and "final" a boolean: %s', @extschema@._inbox_shorten(message::text)));
    END IF;
    PERFORM @extschema@._inbox_check_text('type', type, 512);
    IF condition IS NOT NULL THEN
        -- Each message that is received evaluates the conditions that name its type.
        PERFORM @extschema@._inbox_check_limit('releaseCondition',
            jsonb_array_length(jsonb_path_query_array(condition, '$.** ? (@.type() == "string")')), 1000, 'predecessors');
        -- Each type once, in the order in which the condition names them.
        types := ARRAY(
            SELECT p.type FROM unnest(@extschema@._inbox_predecessors(condition, type)) WITH ORDINALITY AS p (type, place)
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
    SELECT t.message_type AS type INTO wrong FROM unnest(types) AS t GROUP BY t.message_type HAVING count(*) > 1 LIMIT 1;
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
        array_agg(coalesce(s.places, '{}') ORDER BY t.place), array_agg(t.place ORDER BY t.place) FILTER (WHERE t.predecessors = '{}')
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

    -- Each of them waits for another one of them. After enough steps from one to the next, we are in the cycle.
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
    PERFORM @extschema@._inbox_raise_invalid('the release conditions form a cycle', path, 'Remove one of these predecessors.');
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
        jsonb_array_length(jsonb_path_query_array(messages, '$[*].releaseCondition.** ? (@.type() == "string")')), 10000,
        'predecessors in all release conditions');
    IF jsonb_path_exists(messages, '$[*].releaseCondition.**{200 to last}') THEN     -- an object and an array for each condition
        PERFORM @extschema@._inbox_check_limit('messages', 101, 100, 'levels');
    END IF;
    types := ARRAY(
        SELECT @extschema@._inbox_read_type(sequence, element) FROM jsonb_array_elements(messages) AS element);
    PERFORM @extschema@._inbox_check_order(types);
    RETURN types;
END $$;

-- A transaction with an older snapshot would overlook the newest instances and messages of a sequence.
CREATE OR REPLACE FUNCTION @extschema@._inbox_require_read_committed() RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE serialization_failure USING
            MESSAGE = 'a declaration can only be replaced or dropped at READ COMMITTED',
            HINT = 'Use BEGIN ISOLATION LEVEL READ COMMITTED.';
    END IF;
END $$;

-- Refuses a declaration under which unfinished messages could never be processed. Names the types that it removes: another
-- service may have declared them.
CREATE OR REPLACE FUNCTION @extschema@._inbox_refuse_to_strand(known @extschema@.sequence_type, declared @extschema@.sequence_type)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    removed    text[];
    unfinished record;
BEGIN
    IF known.ordering <> declared.ordering
        AND EXISTS (SELECT FROM @extschema@.sequence_instance i WHERE i.name = declared.name)
    THEN
        RAISE object_in_use USING
            MESSAGE = format(
                'the ordering of sequence "%s" cannot change while it has instances', @extschema@._inbox_shorten(declared.name)),
            HINT = 'Declare a sequence with another name.';
    END IF;

    -- Other orderings do not look into the ring, and would process its messages again.
    IF known.ordering = 'arrival' AND declared.ordering <> 'arrival' AND EXISTS (
        SELECT FROM @extschema@.sequence_message_type t JOIN @extschema@._inbox_plain_claim c ON c.consumer = chr(1) || t.message_type
        WHERE t.sequence_name = declared.name
        UNION ALL
        SELECT FROM @extschema@.inbox_claim_run)     -- a packed claim does not tell its type
    THEN
        RAISE object_in_use USING
            MESSAGE = format('the ordering of sequence "%s" cannot change while the inbox remembers its messages',
                @extschema@._inbox_shorten(declared.name)),
            HINT = 'Declare a sequence with another name and other message types.';
    END IF;

    removed := ARRAY(
        SELECT t.message_type FROM @extschema@.sequence_message_type t WHERE t.sequence_name = declared.name
        EXCEPT SELECT element ->> 'type' FROM jsonb_array_elements(declared.messages) AS element
        ORDER BY 1);
    SELECT m.id, m.message_type AS type INTO unfinished
    FROM unnest(removed) AS type
    CROSS JOIN LATERAL (
        SELECT o.* FROM @extschema@.sequenced_message o
        WHERE o.message_type = type AND o.sequence_instance_id IS NOT NULL AND o.state <> 'SKIPPED'
        ORDER BY o.idempotence_id       -- only one index has this order
        LIMIT 1) AS m
    LIMIT 1;
    IF FOUND THEN
        RAISE object_in_use USING
            MESSAGE = format('message type "%s" still has unfinished messages', @extschema@._inbox_shorten(unfinished.type)),
            DETAIL = format('One of them is message %s.', unfinished.id),
            HINT = 'Wait until they are processed, or end them with inbox_skip().';
    ELSIF removed <> '{}' THEN
        RAISE NOTICE USING
            MESSAGE = format('sequence "%s" no longer has these message types: %s',
                @extschema@._inbox_shorten(declared.name), left(array_to_string(removed, ', '), 2000)),
            HINT = 'If another service has declared them, give each service a sequence with its own name.';
    END IF;
END $$;

CREATE OR REPLACE FUNCTION @extschema@.inbox_declare_sequence(
    sequence_name text, retention interval DEFAULT '14 days', messages jsonb DEFAULT '[]', ordering text DEFAULT 'conditions',
    on_failure text DEFAULT 'block', recording_until timestamptz DEFAULT NULL, expiry_grace interval DEFAULT '0')
RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    known    @extschema@.sequence_type;
    declared @extschema@.sequence_type;
    types    @extschema@.sequence_message_type[];
    type     @extschema@.sequence_message_type;
    unused   text;
    instance @extschema@.sequence_instance;
BEGIN
    PERFORM @extschema@._inbox_check_text('sequence_name', sequence_name, 512);
    PERFORM @extschema@._inbox_check_text(argument, given, 1000)
    FROM (VALUES ('retention', retention::text), ('messages', jsonb_typeof(messages)), ('ordering', ordering),
        ('on_failure', on_failure), ('expiry_grace', expiry_grace::text)) AS v (argument, given);
    IF retention <= interval '0' OR expiry_grace < interval '0' THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('retention must be positive and expiry_grace not negative: "%s", "%s"', retention, expiry_grace),
            'retention is how long an instance is kept, expiry_grace how much later an open one expires.',
            'Pass intervals such as ''14 days''.');
    ELSIF greatest(retention, expiry_grace) > interval '1000 years'
        OR greatest(abs(extract(year FROM retention)), abs(extract(year FROM expiry_grace))) > 1000
    THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('retention and expiry_grace must be at most 1000 years: "%s", "%s"', retention, expiry_grace),
            'Postgres cannot store a later end of an instance.', 'Pass intervals such as ''14 days''.');
    ELSIF ordering NOT IN ('conditions', 'position', 'arrival') THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('ordering is not valid: "%s"', @extschema@._inbox_shorten(ordering)),
            'Messages are ordered by release conditions, by positions, or as they arrive.',
            'Use ''conditions'', ''position'' or ''arrival''.');
    ELSIF on_failure NOT IN ('block', 'skip') THEN
        PERFORM @extschema@._inbox_raise_invalid(
            format('on_failure is not valid: "%s"', @extschema@._inbox_shorten(on_failure)),
            'Successors of a failed message wait for it, or they do not.', 'Use ''block'' or ''skip''.');
    ELSIF jsonb_typeof(messages) <> 'array' THEN
        PERFORM @extschema@._inbox_raise_bad_messages(format('This is not an array: %s', @extschema@._inbox_shorten(messages::text)));
    END IF;

    IF ordering = 'arrival' AND messages = '[]' THEN
        messages := jsonb_build_array(jsonb_build_object('type', sequence_name));
    END IF;
    unused := array_to_string(ARRAY[
        CASE WHEN ordering <> 'position' AND messages @> '[{"final": true}]' THEN 'final' END,
        CASE WHEN ordering <> 'conditions' AND messages @> '[{"optional": true}]' THEN 'optional' END,
        CASE WHEN ordering <> 'conditions' AND jsonb_path_exists(messages, '$[*].releaseCondition ? (@ != null)') THEN 'releaseCondition' END], ', ');
    IF unused <> '' THEN
        RAISE WARNING USING
            MESSAGE = format('sequence "%s" has options that its ordering ignores: %s',
                @extschema@._inbox_shorten(sequence_name), unused),
            HINT = format('Its ordering is ''%s''. Leave them out, or change the ordering.', ordering);
    END IF;

    -- Services declare their sequences at every start. An unchanged declaration must not block anyone.
    declared := ROW(
        sequence_name, retention, ordering, on_failure, recording_until, expiry_grace, clock_timestamp(), messages,
        ARRAY(
            SELECT element ->> 'type' FROM jsonb_array_elements(messages) AS element
            WHERE ordering = 'position' AND element @> '{"final": true}'
               OR ordering = 'conditions' AND NOT element @> '{"optional": true}'));
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        PERFORM FROM @extschema@.sequence_type s WHERE s.name = sequence_name FOR SHARE;     -- 40001 if changed after the snapshot
    END IF;
    SELECT s.* INTO known FROM @extschema@.sequence_type s WHERE s.name = sequence_name;
    known.declared_at := declared.declared_at;
    IF known = declared THEN
        RETURN;
    ELSIF known.name IS NOT NULL THEN
        PERFORM @extschema@._inbox_require_read_committed();
    END IF;
    types := @extschema@._inbox_read_types(sequence_name, messages);

    -- All checks that can take long come before this lock. inbox_receive() and inbox_next() write to this table before they
    -- read the declaration. This lock waits for the
    -- transactions that use the old declaration, and makes new ones wait until they can see the new one.
    LOCK TABLE @extschema@.sequence_instance IN SHARE ROW EXCLUSIVE MODE;
    SELECT s.* INTO known FROM @extschema@.sequence_type s WHERE s.name = sequence_name;     -- may have changed since

    PERFORM @extschema@._inbox_refuse_to_strand(known, declared);
    INSERT INTO @extschema@.sequence_type VALUES (declared.*)
    ON CONFLICT ON CONSTRAINT sequence_type_pkey DO UPDATE SET
        retention = EXCLUDED.retention,
        ordering = EXCLUDED.ordering,
        on_failure = EXCLUDED.on_failure,
        recording_until = EXCLUDED.recording_until,
        expiry_grace = EXCLUDED.expiry_grace,
        declared_at = EXCLUDED.declared_at,
        messages = EXCLUDED.messages,
        required_types = EXCLUDED.required_types;
    IF known.retention <> retention THEN     -- also holds for the existing instances
        UPDATE @extschema@.sequence_instance i
        SET retain_until = (i.retain_until AT TIME ZONE 'UTC' - known.retention + retention) AT TIME ZONE 'UTC'
        WHERE i.name = sequence_name AND i.retain_until < 'infinity';
    END IF;
    DELETE FROM @extschema@.sequence_message_type t WHERE t.sequence_name = sequence_name;
    SELECT o.* INTO type
    FROM unnest(types) AS t JOIN @extschema@.sequence_message_type o ON o.message_type = t.message_type LIMIT 1;
    IF FOUND THEN
        RAISE duplicate_object USING
            MESSAGE = format('message type "%s" already belongs to sequence "%s"',
                @extschema@._inbox_shorten(type.message_type), @extschema@._inbox_shorten(type.sequence_name)),
            HINT = 'A message type belongs to one sequence at most. Choose a qualified name.';
    END IF;
    FOREACH type IN ARRAY types LOOP
        INSERT INTO @extschema@.sequence_message_type VALUES (type.*)
        ON CONFLICT DO NOTHING;     -- raises 40001 if another transaction declared the type after the snapshot
    END LOOP;

    FOR instance IN
        SELECT i.* FROM @extschema@.sequence_instance i
        WHERE i.name = sequence_name AND EXISTS (
            SELECT FROM @extschema@.sequenced_message m WHERE m.sequence_instance_id = i.id AND m.state IN ('WAITING', 'FAILED')
            OFFSET 0)     -- looks at the messages of each instance. A join may read all messages
    LOOP
        IF ordering = 'arrival' AND @extschema@._inbox_first_in_line(instance.id) IS NOT NULL THEN     -- dead letters hold back again
            PERFORM @extschema@._inbox_reopen(instance);
            instance := @extschema@._inbox_lock_instance(instance.id);
        END IF;
        PERFORM @extschema@._inbox_release_successors(instance);
    END LOOP;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_declare_sequence IS
    'declares a sequence, or replaces its declaration and releases the waiting messages that may now be processed';

CREATE OR REPLACE FUNCTION @extschema@.inbox_drop_sequence(sequence_name text) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
BEGIN
    PERFORM @extschema@._inbox_check_text('sequence_name', sequence_name, 512);
    PERFORM @extschema@._inbox_require_read_committed();
    LOCK TABLE @extschema@.sequence_instance IN SHARE ROW EXCLUSIVE MODE;
    IF EXISTS (SELECT FROM @extschema@.sequence_instance i WHERE i.name = sequence_name) THEN
        RAISE dependent_objects_still_exist USING
            MESSAGE = format('sequence "%s" still has instances', @extschema@._inbox_shorten(sequence_name)),
            HINT = 'Wait until housekeeping has removed them, or delete them from sequence_instance.';
    END IF;

    DELETE FROM @extschema@.sequence_type s WHERE s.name = sequence_name;
    IF NOT FOUND THEN
        PERFORM @extschema@._inbox_raise_undeclared('sequence', sequence_name);
    END IF;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_drop_sequence IS 'drops the declaration of a sequence that has no instances';
DROP FUNCTION IF EXISTS @extschema@._inbox_declare_type(text, jsonb), @extschema@._inbox_check_order(text);
