-- What each kind of change to a declaration does to stored messages (G6, G7). ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

-- Declares a sequence again with some columns of its declaration, or some fields of one type, replaced.
CREATE FUNCTION changes(consumer text, columns jsonb = '{}', type text = NULL, fields jsonb = NULL) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    s sequence_type;
BEGIN
    SELECT * INTO s FROM sequence_type WHERE name = consumer;
    s := jsonb_populate_record(s, columns);
    s.messages := (
        SELECT coalesce(jsonb_agg(CASE m ->> 'type' WHEN consumer || '.' || type THEN m || fields ELSE m END), '[]')
        FROM jsonb_array_elements(s.messages) AS m);
    PERFORM inbox_declare_sequence(s.name, s.retention, s.messages, s.ordering, s.on_failure, s.recording_until);
    RETURN concat_ws(', ', state_of(consumer), stores(consumer));
END $$;
SAVEPOINT clean;

-- A looser condition releases the messages of its type, and so does the end of keepOrder.
SELECT takes('steps', 'b1 c1'), changes('steps', type => 'c', fields => '{"releaseCondition": null}');
SELECT dies('queue', 'a1'), takes('queue', 'a2'), changes('queue', type => 'a', fields => '{"keepOrder": false}');
ROLLBACK TO clean;

-- With "skip", a dead letter releases its successors. With "block", it opens its line again.
SELECT name, dies(name, 'a1'), takes(name, 'b2'), changes(name, '{"on_failure": "skip"}')
FROM unnest('{steps, numbers, line}'::text[]) AS name;
SELECT dies('line_skip', 'a1'), state_of('line_skip'), changes('line_skip', '{"on_failure": "block"}');
ROLLBACK TO clean;

-- Recording releases what waits.
SELECT name, takes(name, 'b2'), changes(name, '{"recording_until": "infinity"}')
FROM unnest('{steps, numbers}'::text[]) AS name;
ROLLBACK TO clean;

-- An instance with a dead letter closes if a type that it lacks becomes optional, or one that it has becomes final.
SELECT takes('steps', 'a1 b1'), dies('steps', 'c1'), changes('steps', type => 'c', fields => '{"optional": true}');
SELECT takes('ends', 'n1'), dies('ends', 'n2'), changes('ends', type => 'n', fields => '{"final": true}');
ROLLBACK;
