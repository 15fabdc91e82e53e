-- Offset notes, forgotten records and starts. ../cases.sql has the helpers. An id that was never taken stands for a forgotten one.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
CREATE FUNCTION notes(consumer text, next_records text, then_pass interval = '0') RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    PERFORM inbox_note_offsets(consumer, string_to_array(next_records, ' '));
    UPDATE inbox_offset_note SET first_noted_at = first_noted_at - then_pass, noted_at = noted_at - then_pass, sent_before = sent_before - then_pass;
    RETURN (SELECT string_agg(next_offset::text, ' ' ORDER BY topic, partition, first_noted_at) FROM inbox_offset_note n WHERE n.consumer = $1);
END $$;
-- Does what a loop does with one record. Returns "runs", or the offset that the error names.
CREATE FUNCTION reads(consumer text, record text, age interval = '1 year', id text = 'a9', context text = 'k') RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    millis bigint := extract(epoch FROM now() - age) * 1000;
BEGIN
    RETURN coalesce((
        SELECT substring(inbox_check_replay(consumer, ARRAY[$2], ARRAY[millis], ARRAY[id], ARRAY[context], ARRAY[type_for(consumer, id)]) FROM 'the offset \d+')
        FROM inbox_start_reading(consumer, 'g', 'r', ARRAY[$2], ARRAY[millis])
        WHERE split_part($2, '@', 2)::bigint < check_below AND millis < check_before), 'runs');
END $$;
CREATE FUNCTION starts(reader text, records text[], millis bigint = 1, group_id text = 'g') RETURNS text LANGUAGE sql RETURN (
    SELECT string_agg(record || ':' || starts, ' ')
    FROM inbox_start_reading('line', group_id, reader, records, array_fill(millis, ARRAY[cardinality(records)])));
CREATE ROLE regress_reader;
DO $$ BEGIN PERFORM inbox_grant('regress_reader', 'consumer'); END $$;
SET LOCAL ROLE regress_reader;
SAVEPOINT clean;
\set ECHO all

-- Only a record that meets all three conditions stops its loop, and only that of its own consumer and partition.
SELECT notes('line', 't-0@10', '13 days'), reads('line', 't-0@0');  -- => 10 | runs
SELECT notes('line', '', '2 days'), reads('line', 't-0@9');  -- => 10 | the offset 10
SELECT reads('line', 't-0@10'), reads('line', 't-0@9', '13 days'), reads('line', 't-1@9'), reads('line', 'u-0@9'), reads('plain', 't-0@9');  -- => all run
SELECT takes('line', 'm1'), dies('line', 'm2'), reads('line', 't-0@9', id => 'm1'), reads('line', 't-0@9', id => 'm2'), reads('line', 't-0@9', id => '');  -- => all run
SELECT inbox_check_replay('line', '{t-0@1,t-0@2}', NULL, '{m1,m3}', '{k,k}', NULL);
ROLLBACK TO clean;

-- The id of another type is another message. A message without a context has the ring's retention, and not that of its sequence.
SELECT notes('steps', 't-0@10', '400 days'), takes('steps', 'a1');
SELECT inbox_check_replay('steps', '{t-0@1}', '{1}', '{a1}', '{k}', ARRAY[type]) IS NULL FROM unnest('{steps.a,steps.b}'::text[]) AS type;  -- => t, f
RESET ROLE;
SELECT FROM inbox_declare_sequence('steps', '90 days');
SELECT notes('steps', 'u-0@10', '30 days'), reads('steps', 'u-0@1'), reads('steps', 'u-0@1', context => NULL);  -- => 10 10 | runs | the offset 10
ROLLBACK TO clean;

-- A day has one note, and the retention 14. The error names the newest offset.
SELECT notes('line', 't-0@1 t-1@0'), notes('line', 't-0@2');  -- => 1 | 2
SELECT count(notes('line', 't-0@' || day, '25 hours')) FROM generate_series(3, 60) AS day;
SELECT notes('line', 't-0@61'), reads('line', 't-0@0');  -- => 47 to 61 | the offset 61
ROLLBACK TO clean;

-- A rewind that was given up halfway does not lose the rest. A topic that was created again does not get the old one's offset.
SELECT notes('line', 't-0@1000'), notes('line', 't-0@600', '30 days'), notes('line', 't-0@601'), reads('line', 't-0@601');  -- => the offset 1000
SELECT reads('line', 't-0@0');  -- => the offset 601
ROLLBACK TO clean;

-- The notes stay few if offsets keep going back, or if the retention is very long.
SELECT count(notes('line', 't-0@' || place)) FROM generate_series(300, 1, -1) AS place;
SELECT count(*), max(next_offset) FROM inbox_offset_note;  -- => 200 | 300
RESET ROLE;
UPDATE inbox_setting SET value = '1000 years' WHERE name = 'claim_retention';
SELECT notes('plain', 't-0@1', '1 year'), notes('plain', 't-0@2');  -- => 1 | 2
ROLLBACK TO clean;

-- A longer retention protects the ids that are still known, but brings back none that housekeeping may have deleted.
RESET ROLE;
SELECT notes('line', 't-0@10', '10 days'), notes('line', 't-0@20', '10 days');
SELECT FROM inbox_housekeeping();
UPDATE inbox_setting SET value = '90 days' WHERE name = 'claim_retention';
SELECT notes('line', '', '10 days'), reads('line', 't-0@9'), reads('line', 't-0@10');  -- => 10 20 | the offset 20 | runs
ROLLBACK TO clean;

-- Only an operator permits a replay, of one topic or of all. Dropping a sequence erases its notes.
SELECT notes('line', 't-0@10 t-1@10 u-0@10'), notes('plain', 't-0@10', '30 days');
SELECT code FROM error_of($$ SELECT inbox_allow_replay('line') $$) AS e (code);  -- => 42501
RESET ROLE;
SELECT inbox_allow_replay('line', 't'), reads('line', 't-0@0'), reads('line', 'u-0@0');  -- => 2 | runs | the offset 10
SELECT inbox_drop_sequence('line'), notes('line', ''), notes('plain', '');  -- => | | 10
ROLLBACK TO clean;

-- Each reader counts once at each record of its group. A partition keeps its last four records, and housekeeping none for ever.
SELECT starts('a', '{t-1@5,t-0@5}'), starts('a', '{t-0@5}'), starts('b', '{t-1@6,t-0@5}'), starts('c', '{t-0@5}'), starts('d', '{t-0@5}');
SELECT starts('e', '{t-0@5}', 2), starts('e', '{t-0@5}', group_id => repeat('g', 9000));  -- => t-0@5:1 | t-0@5:1
SELECT count(starts('a', ARRAY['t-2@' || place])) FROM generate_series(1, 9) AS place;
SELECT count(*) FROM _inbox_start WHERE partition = 2;  -- => 4
RESET ROLE;
UPDATE _inbox_start SET started_at = started_at - interval '33 days' WHERE partition > 0;
SELECT FROM inbox_housekeeping();
SELECT DISTINCT partition FROM _inbox_start;  -- => 0
ROLLBACK TO clean;

SELECT e.* FROM unnest(ARRAY[$$ inbox_note_offsets('line', '{t@1}') $$, $$ inbox_note_offsets('line', '{NULL}') $$,
    $$ inbox_start_reading('line', 'g', 'r', '{t-0@1}', '{1,2}') $$]) AS call, error_of('SELECT ' || call) AS e;
ROLLBACK;
