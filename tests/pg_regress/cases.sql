-- Opens a transaction for a file of independent cases. Each case ends with ROLLBACK TO clean, and the file with ROLLBACK.
--
-- The helpers take a list of ids, call the inbox once for each, and return the answers, or the SQLSTATE of an error.
-- By default, the context is k, the position is the number in the id, and the type, if the sequence has types, is the
-- first letter of the id: b2 of "steps" has the type steps.b.
\a \t
\set VERBOSITY terse
BEGIN;
SET LOCAL client_min_messages = warning;

CREATE FUNCTION type_for(consumer text, id text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT consumer || '.' || left(id, 1) FROM sequence_message_type
        WHERE sequence_name = consumer AND message_type <> consumer LIMIT 1);
END $$;
CREATE FUNCTION position_for(id text) RETURNS bigint LANGUAGE sql RETURN substring(id FROM '[0-9]+')::bigint;

CREATE FUNCTION answers(
    verb text, consumer text, ids text, context text, type text, place bigint, payload bytea, delay interval = NULL)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    id      text;
    label   text;
    pos     bigint;
    answer  text;
    answers text[];
BEGIN
    FOREACH id IN ARRAY string_to_array(ids, ' ') LOOP
        label := coalesce(type, type_for(consumer, id));
        pos := coalesce(place, position_for(id));
        BEGIN
            IF verb = 'take' THEN
                answer := left(inbox_take(consumer, id, context, payload, label, pos)::text, 1);
                PERFORM inbox_done();
            ELSIF verb = 'put' THEN
                answer := left(inbox_put(consumer, id, context, payload, label, pos)::text, 1);
            ELSIF verb = 'postpone' THEN
                answer := inbox_postpone(consumer, id, context, payload, delay, label, pos);
            ELSE
                answer := inbox_record_failure(consumer, id, context, payload, 'broken', label, pos,
                    max_attempts => CASE verb WHEN 'die' THEN 1 ELSE 10 END, backoff => delay);
            END IF;
        EXCEPTION
            WHEN OTHERS THEN answer := SQLSTATE;
        END;
        answers := answers || answer;
    END LOOP;
    RETURN array_to_string(answers, ' ');
END $$;
CREATE FUNCTION takes(consumer text, ids text, context text = 'k', type text = NULL, place bigint = NULL, payload bytea = 'p')
RETURNS text LANGUAGE sql RETURN answers('take', consumer, ids, context, type, place, payload);
CREATE FUNCTION puts(consumer text, ids text, context text = 'k', type text = NULL, place bigint = NULL, payload bytea = 'p')
RETURNS text LANGUAGE sql RETURN answers('put', consumer, ids, context, type, place, payload);
-- A failure with a retry, which is due at once unless it has a delay.
CREATE FUNCTION fails(
    consumer text, ids text, context text = 'k', type text = NULL, place bigint = NULL, payload bytea = 'p', delay interval = '0')
RETURNS text LANGUAGE sql RETURN answers('fail', consumer, ids, context, type, place, payload, delay);
-- A failure without a retry.
CREATE FUNCTION dies(consumer text, ids text, context text = 'k', type text = NULL, place bigint = NULL, payload bytea = 'p')
RETURNS text LANGUAGE sql RETURN answers('die', consumer, ids, context, type, place, payload, '0');
CREATE FUNCTION postpones(consumer text, ids text, delay interval, context text = 'k')
RETURNS text LANGUAGE sql RETURN answers('postpone', consumer, ids, context, NULL, NULL, 'p', delay);

CREATE FUNCTION polls(consumer text, at_most integer = 100, lease interval = '1 hour', contexts text[] = NULL)
RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT coalesce(string_agg(id || CASE WHEN alone THEN ':alone' ELSE '' END, ' '), '-')
        FROM inbox_poll(consumer, at_most, lease, backoff => '0', contexts => contexts));
END $$;

-- Polls and takes until nothing is due. Returns what was handled.
CREATE FUNCTION works(consumer text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    ids text[];
    m   record;
BEGIN
    LOOP
        FOR m IN SELECT * FROM inbox_poll(consumer) LOOP
            IF inbox_take(consumer, m.id, m.context, type => m.type, "position" => m.position) THEN
                ids := ids || left(m.id, 8);
            END IF;
            PERFORM inbox_done();
        END LOOP;
        EXIT WHEN NOT FOUND;
    END LOOP;
    RETURN coalesce(array_to_string(ids, ' '), '-');
END $$;

-- What a consumer has stored, and what inbox_check() finds.
CREATE FUNCTION stores(consumer text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN concat_ws(' PROBLEM: ',
        (SELECT coalesce(string_agg(concat_ws(':', left(idempotence_id, 8), replace(status, 'overdue', 'retry'), rejected_because,
            CASE WHEN invalid THEN 'invalid' END), ' ' ORDER BY id), '-') FROM inbox_messages WHERE name = consumer),
        (SELECT string_agg(c::text, ' ') FROM inbox_check() AS c));
END $$;
CREATE FUNCTION row_of(consumer text, key text) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT id FROM inbox_messages WHERE name = consumer AND idempotence_id = key);
END $$;
CREATE FUNCTION state_of(consumer text, context text = 'k') RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce((SELECT concat_ws(' ', state, next_position, nullif(skipped_positions, '{}')) FROM sequence_instance
        WHERE name = consumer AND context_id = context), '-');
END $$;
CREATE FUNCTION closes(consumer text, context text = 'k') RETURNS boolean LANGUAGE sql
RETURN inbox_close(inbox_sequence(consumer, context));

-- Takes or puts messages, written as id, id/context or id/ (none), as a batch. Returns the answers, the state of k,
-- what is stored, and what polls deliver afterwards. Rolls that back, and complains if single calls differ.
CREATE FUNCTION batch(verb text, consumer text, messages text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    ids      text[] := ARRAY(SELECT split_part(m, '/', 1) FROM string_to_table(messages, ' ') AS m);
    contexts text[] := ARRAY(
        SELECT CASE WHEN m !~ '/' THEN 'k' ELSE nullif(split_part(m, '/', 2), '') END FROM string_to_table(messages, ' ') AS m);
    outcomes text[];
    outcome  text;
BEGIN
    FOR run IN 1 .. 2 LOOP
        BEGIN
            IF run = 1 THEN
                EXECUTE format('SELECT array_to_string(inbox_%s_batch($1, $2, $3, $4, $5, $6), '' '')', verb) INTO outcome
                USING consumer, ids, contexts, array_fill('p'::bytea, ARRAY[cardinality(ids)]),
                    ARRAY(SELECT type_for(consumer, id) FROM unnest(ids) AS id), ARRAY(SELECT position_for(id) FROM unnest(ids) AS id);
            ELSE
                outcome := (SELECT string_agg(answers(verb, consumer, id, context, NULL, NULL, 'p'), ' ')
                    FROM unnest(ids, contexts) AS m (id, context));
            END IF;
            outcome := concat_ws(', ', outcome, state_of(consumer), stores(consumer), 'then ' || works(consumer));
            RAISE SQLSTATE 'UNDO0';
        EXCEPTION
            WHEN SQLSTATE 'UNDO0' THEN outcomes[run] := outcome;
            WHEN OTHERS THEN RETURN SQLSTATE;
        END;
    END LOOP;
    RETURN outcomes[1] || CASE WHEN outcomes[1] <> outcomes[2] THEN ' BUT SINGLE CALLS: ' || outcomes[2] ELSE '' END;
END $$;

-- In "steps", b comes after a, c after b, and x at any time. "queue" is the same with keepOrder. The consumer "plain"
-- has no sequence.
DO $$
DECLARE
    steps text := '[{"type": "@.a"%1$s}, {"type": "@.b", "releaseCondition": {"predecessor": "@.a"}%1$s},
        {"type": "@.c", "releaseCondition": {"predecessor": "@.b"}%1$s}, {"type": "@.x", "optional": true%1$s}]';
BEGIN
    IF EXISTS (SELECT FROM sequence_type) THEN     -- left by earlier tests
        PERFORM inbox_reset();
        DELETE FROM sequence_type;
        DELETE FROM sequence_former_type;
    END IF;
    PERFORM inbox_declare_sequence(name, messages => replace(messages, '@', name)::jsonb, ordering => ordering,
        on_failure => CASE suffix WHEN '' THEN 'block' ELSE 'skip' END)
    FROM (VALUES
        ('line', 'arrival', '[]'),
        ('typed', 'arrival', '[{"type": "@.a"}, {"type": "@.b"}]'),
        ('numbers', 'position', '[]'),
        ('ends', 'position', '[{"type": "@.n"}, {"type": "@.z", "final": true}]'),
        ('anywhere', 'position', '[{"type": "@", "startAnywhere": true}]'),
        ('steps', 'conditions', format(steps, '')),
        ('queue', 'conditions', format(steps, ', "keepOrder": true'))) AS s (stem, ordering, messages),
        unnest('{"",_skip}'::text[]) AS suffix, concat(stem, suffix) AS name;
END $$;
SAVEPOINT clean;
