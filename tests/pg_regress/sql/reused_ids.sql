-- With position ordering, a known id at a free position is invalid, and a true redelivery never is (G8, G11). ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

-- Delivers a message in each way, and rolls each back: take, put, both batches, a failure and a postponement.
CREATE FUNCTION each_way(consumer text, id text, context text, place bigint) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    verb     text;
    outcome  text;
    outcomes text[];
BEGIN
    FOREACH verb IN ARRAY '{take,put,take_batch,put_batch,fail,postpone}'::text[] LOOP
        BEGIN
            IF verb ~ 'batch' THEN
                EXECUTE format('SELECT left((inbox_%s($1, $2, $3, $4, $5, $6))[1]::text, 1)', verb) INTO outcome
                USING consumer, ARRAY[id], ARRAY[context], '{p}'::bytea[], ARRAY[type_for(consumer, id)], ARRAY[place];
            ELSE
                outcome := answers(verb, consumer, id, context, NULL, place, 'p', '1 s');
            END IF;
            RAISE SQLSTATE 'UNDO0';
        EXCEPTION
            WHEN OTHERS THEN outcomes := outcomes || CASE SQLSTATE WHEN 'UNDO0' THEN outcome ELSE SQLSTATE END;
        END;
    END LOOP;
    RETURN array_to_string(outcomes, ' ');
END $$;
CREATE VIEW consumers AS SELECT unnest('{numbers,ends}'::text[]) AS c;
SAVEPOINT clean;

-- Another context stores the id: as its head, waiting, for a retry, as a dead letter, or skipped.
SELECT c, puts(c, 'n1 n3 n4'), inbox_skip(row_of(c, 'n4')), fails(c, 'n5', 'retry', place => 1, delay => '1 hour'),
    dies(c, 'n6', 'dead', place => 1) FROM consumers;
SELECT c, id, each_way(c, id, 'other', 1) FROM consumers, unnest('{n1,n3,n4,n5,n6}'::text[]) AS id ORDER BY 1, 2;
-- Its own context stores it at another position.
SELECT c, id, each_way(c, id, 'k', 2) FROM consumers, unnest('{n1,n3}'::text[]) AS id ORDER BY 1, 2;
-- A call without a payload only refers to the stored message.
SELECT inbox_take('numbers', 'n1', 'other', "position" => 1), inbox_postpone('numbers', 'n1', 'other', delay => '0', "position" => 1);
-- These are true redeliveries, or their position is taken.
SELECT c, each_way(c, 'n1', 'k', 1), each_way(c, 'n3', 'k', 3), each_way(c, 'n4', 'k', 4), each_way(c, 'n5', 'k', 3) FROM consumers;
ROLLBACK TO clean;

-- The id is processed: in another context after this one has started, or in this one.
SELECT c, takes(c, 'n1'), takes(c, 'n7', 'l', place => 1), each_way(c, 'n1', 'l', 2), each_way(c, 'n1', 'l', 9), each_way(c, 'n1', 'k', 2),
    each_way(c, 'n1', 'k', 1) FROM consumers;
SELECT decision FROM inbox_receive('numbers', 'n1', 'l', "position" => 2);
ROLLBACK TO clean;

-- The dead letter keeps the payload under a substitute id, once, and the first message stays as it is.
SELECT puts('numbers', 'n1', payload => 'first'), fails('numbers', 'n1 n1', 'other', payload => 'second'),
    takes('numbers', 'n1', 'other', payload => 'second'), stores('numbers');
SELECT encode(payload, 'escape'), last_error FROM sequenced_message ORDER BY id;
-- Only inbox_force runs it.
SELECT inbox_force(id) FROM inbox_dead_letters;
SELECT works('numbers'), takes('numbers', 'n1', 'other'), stores('numbers');
ROLLBACK TO clean;

-- A retry is refused, also after the repair. Other dead letters with a substitute id are retried by the same statement.
SELECT c, takes(c, 'n1'), fails(c, 'n1', 'other'), takes(c, 'n2', 'other'),
    inbox_record_failure(c, '', 'other', 'p', type => type_for(c, 'n1'), "position" => 1) FROM consumers;
SET LOCAL client_min_messages = error;
SELECT name, left(last_error, 12), inbox_retry(id) FROM inbox_messages WHERE status = 'dead' ORDER BY id;
SELECT c, works(c), takes(c, 'n9', 'other', place => 1), works(c) FROM consumers;
SELECT inbox_retry(id), inbox_skip(id) FROM inbox_dead_letters;
ROLLBACK TO clean;

-- The warning names the repair.
DO $$ BEGIN PERFORM setval(pg_get_serial_sequence('sequenced_message', 'id'), 1000); END $$;
SELECT takes('numbers', 'n1'), fails('numbers', 'n1', 'other');
\set VERBOSITY default
SELECT inbox_retry(id) FROM inbox_dead_letters;
\set VERBOSITY terse
ROLLBACK TO clean;

-- A pause, and a batch that repeats the id.
SELECT puts('numbers', 'n1'), inbox_pause('numbers'), each_way('numbers', 'n1', 'other', 1);
ROLLBACK TO clean;
SELECT batch('put', 'numbers', 'n1/a n1/b'), batch('take', 'numbers', 'n2/a n2/b'), batch('take', 'numbers', 'n1/a n1/a');
ROLLBACK TO clean;

-- True redeliveries: after a skipped gap, of a forced message, and in an instance that was closed.
SELECT c, puts(c, 'n3'), inbox_skip_gap(inbox_sequence(c, 'k')), works(c), each_way(c, 'n3', 'k', 3) FROM consumers;
SELECT c, puts(c, 'n6'), inbox_force(row_of(c, 'n6')), works(c), each_way(c, 'n6', 'k', 6), each_way(c, 'n6', 'k', 5) FROM consumers;
SELECT c, puts(c, 'n8'), closes(c), each_way(c, 'n3', 'k', 3), each_way(c, 'n8', 'k', 8) FROM consumers;
ROLLBACK TO clean;

-- Of a message that has run without a position: it was claimed, or forced, also after a further failure.
SELECT c, takes(c, 'n1'), inbox_claim(coalesce(type_for(c, 'n2'), c), 'n2', inbox_sequence(c, 'k')), each_way(c, 'n2', 'k', 2) FROM consumers;
ROLLBACK TO clean;
SELECT c, takes(c, 'n1'), dies(c, 'n2', place => 0), inbox_force(row_of(c, 'n2')), each_way(c, 'n2', 'k', 2), fails(c, 'n2'), works(c),
    each_way(c, 'n2', 'k', 2), stores(c) FROM consumers;
ROLLBACK TO clean;
-- It had no context, or its sequence had other types.
SELECT takes('numbers', 'n2', NULL), puts('numbers', 'n3', NULL), takes('numbers', 'n1'), each_way('numbers', 'n2', 'k', 2),
    each_way('numbers', 'n3', 'k', 3), inbox_take('numbers', 'n2', 'k', "position" => 2);
SELECT inbox_declare_sequence('numbers', messages => '[{"type": "numbers.n"}]', ordering => 'position'),
    each_way('numbers', 'n1', 'l', 1);
ROLLBACK TO clean;

-- While a sequence is only recorded, positions mean nothing.
SELECT inbox_declare_sequence('recorded', ordering => 'position', recording_until => 'infinity'), puts('recorded', 'n1'),
    each_way('recorded', 'n1', 'other', 1);
ROLLBACK;
