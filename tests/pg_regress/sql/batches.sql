-- The arguments of batches, and that their common cases are set-based. The fuzzer compares their results with single calls.
\a \t
\set VERBOSITY terse
SELECT inbox_declare_sequence('ba_line', ordering => 'arrival'), inbox_declare_sequence('ba_numbers', ordering => 'position'),
    inbox_declare_sequence('ba_steps', messages => '[{"type": "ba_a"}, {"type": "ba_b", "releaseCondition": {"predecessor": "ba_a"}}]');
SELECT e.state, e.message FROM unnest(ARRAY[
    $$inbox_take_batch('ba_line', '{1,2}', '{k}', '{p,p}')$$,
    $$inbox_put_batch('ba_line', '{1,2}', '{k,k}', payload_texts => '{}')$$,
    $$inbox_put_batch('ba_line', '{1,2}', '[0:1]={k,k}', '{p,p}')$$,
    $$inbox_put_batch('ba_line', '{{1,2}}', NULL, '{p,p}')$$,
    $$inbox_put_batch('ba_line', '{1,2}', '{k,k}')$$,
    $$inbox_put_batch('ba_line', NULL, NULL, '{p}')$$,
    $$inbox_put_batch('ba_line', '{1,NULL}', '{k,k}', '{p,p}')$$,
    $$inbox_receive_batch('{ba_line}', '{1,2}', '{k,k}')$$,
    $$inbox_take_batch('ba_line', array_fill('1'::text, '{10001}'))$$,
    $$inbox_poll('ba_line', 10001)$$,
    $$inbox_poll('ba_line', 0)$$]) AS call, error_of('SELECT * FROM ' || call) AS e;
SELECT inbox_take_batch('ba_line', '{}', '{}', '{}'), (SELECT count(*) FROM inbox_receive_batch('{}', '{}', '{}'));
SELECT inbox_take_batch('ba_line', '{1}', '{k}', '{p}');

CREATE FUNCTION take_polled(consumer text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT array_agg(p.id)::text || inbox_take_batch(
            consumer, array_agg(p.id), array_agg(p.context), array_agg(p.payload), array_agg(p.type), array_agg(p.position))::text
        FROM inbox_poll(consumer) AS p);
END $$;
SET track_functions = pl;
BEGIN;
SELECT inbox_take_batch('ba_plain', '{1,2}', NULL, '{p,p}'), inbox_put_batch('ba_plain', '{2,3,4}', payload_texts => '{p,p,NULL}'), take_polled('ba_plain');
SELECT inbox_take_batch('ba_line', '{1,2,3}', '{k,l,k}', '{p,p,p}'), inbox_put_batch('ba_line', '{3,4,5,6}', '{k,k,l,k}', '{p,p,p,p}'),
    inbox_take_batch('ba_line', '{7,8}', '{k,m}', '{p,p}'), take_polled('ba_line');
SELECT inbox_take_batch('ba_numbers', '{1,2}', '{k,k}', '{p,p}', positions => '{1,2}'),
    inbox_put_batch('ba_numbers', '{3,4}', '{k,k}', '{p,p}', positions => '{3,4}'),
    inbox_put_batch('ba_numbers', '{6}', '{k}', '{p}', positions => '{6}'), take_polled('ba_numbers');
SELECT inbox_take_batch('ba_steps', '{1,1,2}', '{k,k,l}', '{p,p,p}', '{ba_a,ba_b,ba_a}'),
    inbox_put_batch('ba_steps', '{2,3}', '{l,m}', '{p,p}', '{ba_b,ba_b}');
SELECT decision, released FROM inbox_receive_batch('{ba_line,ba_line}', '{9,10}', '{k,k}');
SELECT count(*) AS single_calls FROM pg_stat_xact_user_functions WHERE funcname IN ('_inbox_deliver', '_inbox_receive');
SELECT inbox_take_batch('ba_line', '{11,11,12}', '{k,k,l}', '{p,p,p}'), inbox_done();
SELECT calls FROM pg_stat_xact_user_functions WHERE funcname = '_inbox_deliver';
COMMIT;
-- As from Kafka: several messages of each context, and some contexts have a retry or a backlog. Polls settle them as a set, too.
BEGIN;
SELECT inbox_record_failure(consumer, 'f1', 'f', 'p', "position" => 1, backoff => '0'), inbox_put(consumer, 'g1', 'g', 'p', "position" => 1)
FROM unnest('{ba_line,ba_numbers}'::text[]) AS consumer;
CREATE VIEW single_steps AS SELECT sum(calls) AS calls FROM pg_stat_xact_user_functions WHERE funcname IN ('_inbox_deliver', '_inbox_settle');
SELECT coalesce(calls, 0) AS before FROM single_steps \gset
SELECT inbox_take_batch(consumer, '{f2,h1,g2,f3,h2,g3}', '{f,h,g,f,h,g}', '{p,p,p,p,p,p}', positions => '{2,1,2,3,2,3}'),
    inbox_take_batch(consumer, '{f4,h3}', '{f,h}', '{p,p}', positions => '{4,3}'), inbox_take_batch(consumer, '{g1}', '{g}', positions => '{1}')
FROM unnest('{ba_line,ba_numbers}'::text[]) AS consumer;
SELECT take_polled('ba_line'), take_polled('ba_numbers');
SELECT coalesce(calls, 0) - :before AS single_steps FROM single_steps;
ROLLBACK;
-- Only the messages at the front of a line are a run.
BEGIN;
SELECT inbox_put_batch('ba_line', '{r1,r2,r3,r4}', '{r,r,r,r}', '{p,p,p,p}');
SELECT ids, inbox_take_batch('ba_line', ids::text[], '{r,r}', '{p,p}') FROM unnest(ARRAY['{r2,r3}', '{r1,r3}', '{r3,r2}', '{r3,r5}', '{r4,r5}']) AS ids;
ROLLBACK;
-- A run is in the order of its line, wherever its rows are in the table.
BEGIN;
SELECT inbox_put_batch('ba_line', '{r1,r2,r3,r4}', '{r,r,r,r}', '{p,p,p,p}');
UPDATE sequenced_message SET attempts = 0 WHERE message_type = 'ba_line' AND idempotence_id = 'r2';
SELECT take_polled('ba_line');
ROLLBACK;
-- A resend in another context frees the old one: for the messages after it, and not for those before it.
BEGIN;
SELECT inbox_fail('ba_line', id, inbox_sequence('ba_line', id)) FROM unnest('{z1,z2,z3}'::text[]) AS id;
SELECT array_agg(decision) FROM inbox_receive_batch('{ba_line,ba_line}', '{before,z1}', '{z1,new1}');
SELECT inbox_take_batch('ba_line', '{earlier,z2}', '{z2,new2}', '{p,p}'), inbox_take_batch('ba_line', '{z3,later}', '{new3,z3}', '{p,p}');
ROLLBACK;
SELECT name, context_id, state, next_position FROM sequence_instance WHERE name ~ '^ba_' ORDER BY 1, 2;
SELECT name, idempotence_id, status FROM inbox_messages WHERE name ~ '^ba_' ORDER BY id;
SELECT * FROM inbox_check();
DELETE FROM sequence_instance WHERE name ~ '^ba_';
