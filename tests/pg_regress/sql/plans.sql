-- No function reads a whole table or index, however much is stored. This also holds for plans that were made while a table
-- was empty.
\a \t
SELECT inbox_declare_sequence('plans', '1 year', '[{"type": "p1"}, {"type": "p2", "releaseCondition": {"predecessor": "p1"}},
    {"type": "p3", "releaseCondition": {"predecessor": "p2"}}]');
SELECT inbox_declare_sequence('numbers', '1 year', '[{"type": "n"}, {"type": "end", "final": true}]', 'position');

-- Makes a call and returns how many pages it has read.
CREATE FUNCTION pages_read(call text) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    plan json;
BEGIN
    EXECUTE 'EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) SELECT * FROM ' || call INTO plan;
    RETURN (plan #>> '{0,Plan,Shared Hit Blocks}')::integer + (plan #>> '{0,Plan,Shared Read Blocks}')::integer;
END $$;
-- Calls all functions for these contexts. Returns the slow calls. (The first calls of a session read the catalog, too.)
CREATE FUNCTION slow_calls(contexts int4range) RETURNS TABLE (call text, pages integer) LANGUAGE sql AS $body$
    SELECT call, pages
    FROM generate_series(lower(contexts), upper(contexts) - 1) AS context,
        regexp_split_to_table(
            $$inbox_claim('plans', '#')
            inbox_claim('plans', '#')
            inbox_try_claim('plans', '#')
            inbox_claim_batch('plans', '{#,#2}')
            inbox_annotate('plans', '#', '{}')
            inbox_release('plans', '#')
            inbox_fail('plans', '#', retry_after => '0', payload => '')
            inbox_next(consumers => '{plans}')
            inbox_receive('p1', '#', '#')
            inbox_receive('p3', '#', '#', '')
            inbox_receive('p3', '#', '#', '')
            inbox_receive('p2', '#', '#')
            inbox_fail_message((SELECT message_id FROM inbox_lookup('p3', '#')), retry_after => '1 day')
            inbox_retry((SELECT message_id FROM inbox_lookup('p3', '#')))
            inbox_next(inbox_sequence('plans', '#'))
            inbox_receive('n', '#/1', '# new', "position" => 1)
            inbox_receive('n', '#/20', '#', "position" => 20)
            inbox_receive('n', '#/30', '#', "position" => 30)
            inbox_skip((SELECT message_id FROM inbox_lookup('n', '#/20')))
            inbox_skip_gap(inbox_sequence('numbers', '#'))
            inbox_next(consumers => '{plans,numbers}')
            inbox_force_all(inbox_sequence('numbers', '#'))
            inbox_close(inbox_sequence('numbers', '#'))
            inbox_put('numbers', '#/2', '# new', '', 'n', 2)
            inbox_put_batch('numbers', '{#/3,#/4}', '{# new,# new}', '{p,p}', '{n,n}', '{3,4}')
            inbox_poll('numbers', 3)
            inbox_record_failure('numbers', '#/2', '# new', '', 'e', 'n', 2, backoff => '0')
            inbox_take('numbers', '#/2', '# new', '', 'n', 2)
            inbox_take_batch('plans', '{#b,#b}', '{#b,#b}', '{p,p}', '{p1,p2}')
            inbox_done()
            inbox_housekeeping()$$, '\n +') AS template,
        replace(template, '#', context::text) AS call, pages_read(call) AS pages
    WHERE pages > 1000
$body$;
-- The tables are empty at first. Then they are filled: 60,000 instances with a claim each, and 100,000 claims of a plain
-- consumer.
SELECT FROM inbox_housekeeping();
SELECT * FROM slow_calls('[1,9]');
INSERT INTO sequence_instance (name, context_id, state, retain_until, next_position)
    SELECT name, n, CASE WHEN n <= 5000 THEN 'OPEN' ELSE 'CLOSED' END, now() + '1 year', CASE name WHEN 'numbers' THEN 9 END
    FROM unnest('{plans,numbers}'::text[]) AS name, generate_series(10, 30000) AS n;
INSERT INTO sequential_inbox_idempotence (message_type, idempotence_id, sequence_instance_id, processed_at)
    SELECT CASE name WHEN 'plans' THEN 'p1' ELSE 'n' END, lpad(id::text, 100), id, now()
    FROM sequence_instance WHERE name IN ('plans', 'numbers');
INSERT INTO inbox_claim_0 (consumer, message_id) SELECT 'plans', lpad(n::text, 100) FROM generate_series(1, 100000) AS n;
SELECT * FROM slow_calls('[10,19]');

-- There are statistics, but no unfinished messages yet. Then 10,000 fail.
VACUUM ANALYZE;
SELECT * FROM slow_calls('[20,29]');
-- The first call also reads about 500 pages of the catalog to compile its functions, so the second call is measured.
DO 'BEGIN PERFORM FROM inbox_metrics(); END';
SELECT 'slow' FROM pg_proc WHERE proname = 'inbox_metrics' AND pages_read('inbox_metrics()') > 1000;
INSERT INTO sequenced_message (message_type, idempotence_id, sequence_instance_id, position, state, next_attempt_at, payload)
    SELECT CASE name WHEN 'plans' THEN 'p3' ELSE 'n' END, 'stored ' || id, id, next_position + 2, 'FAILED', now() + '1 year',
        decode(repeat('00', 1000), 'hex')
    FROM sequence_instance WHERE name IN ('plans', 'numbers') AND state = 'OPEN';
SELECT * FROM slow_calls('[30,39]');

-- A list of stored messages finds out what they wait for after it has chosen and sorted them, so that column costs little.
BEGIN;
UPDATE sequenced_message SET state = 'WAITING', next_attempt_at = NULL WHERE message_type = 'p3';
SELECT list, pages FROM unnest(ARRAY[
        'true ORDER BY id', $$status = 'waiting' ORDER BY id$$, $$name = 'plans' ORDER BY state_changed_at$$,
        $$message_type = 'p3' ORDER BY id DESC$$, $$context_id ILIKE '%471%' ORDER BY id$$]) AS list,
    pages_read(format('(SELECT * FROM inbox_messages WHERE %s LIMIT 20) AS m', list)) AS pages
    WHERE pages > 1000 + pages_read(format('(SELECT id, name FROM inbox_messages WHERE %s LIMIT 20) AS m', list));
ROLLBACK;

-- A consumer does not read the messages that are due for others.
BEGIN;
UPDATE sequenced_message SET next_attempt_at = '2000-01-01' WHERE message_type = 'n';
SELECT inbox_fail('other', '1', retry_after => '0', payload => '');
SELECT idempotence_id, pages_read($$inbox_next(consumers => '{plans}')$$) > 1000 AS slow FROM inbox_next(consumers => '{other}');
ROLLBACK;

-- A changed declaration reads no messages of other sequences. Nobody can receive messages meanwhile.
SELECT inbox_declare_sequence('small', '1 day', '[{"type": "old"}]');
SELECT pages_read($$inbox_declare_sequence('small', '1 day', '[{"type": "new"}]')$$) > 1000 AS slow;

-- Nor does one that shares a type.
SELECT pages_read($$inbox_declare_sequence('small', '1 day', '[{"type": "new"}, {"type": "p1"}]')$$) > 1000 AS slow;

-- A healthy arrival stream has no instances, and the statistics say so. Then an outage gives 30,000 contexts a line.
BEGIN;
SET LOCAL client_min_messages = warning;
TRUNCATE sequence_instance CASCADE;
SELECT inbox_declare_sequence('lines', ordering => 'arrival');
ANALYZE sequence_instance;
PREPARE slow_lines AS SELECT call FROM unnest(ARRAY[
        $$inbox_take('lines', '#1', '#', '')$$, $$inbox_take_batch('lines', '{#2}', '{#}', '{p}')$$,
        $$inbox_put_batch('lines', '{#3}', '{#}', '{p}')$$, $$inbox_put('lines', '#4', '#', '')$$,
        $$inbox_poll('lines', contexts => '{#}')$$, $$inbox_take('lines', '#3', '#', '')$$,
        $$inbox_take_batch('lines', '{#4}', '{#}', '{p}')$$]) AS call
    WHERE pages_read(replace(call, '#', $1)) > 1000;
EXECUTE slow_lines('before');
INSERT INTO sequence_instance (name, context_id, retain_until) SELECT 'lines', lpad(n::text, 250), 'infinity' FROM generate_series(1, 30000) AS n;
EXECUTE slow_lines('after');
ROLLBACK;

-- PostgreSQL 19 removes IS NOT NULL on a NOT NULL column, so such a predicate would keep no query from its index.
SELECT i.indexrelid::regclass FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnotnull
    WHERE strpos(pg_get_expr(i.indpred, i.indrelid), format('(%I IS NOT NULL)', a.attname)) > 0;

SELECT * FROM inbox_check();
