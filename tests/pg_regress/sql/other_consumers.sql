-- No consumer takes, drops or repeats a message because of another consumer or process (G1, G11). ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

-- The claim of a type that another sequence has raises an error. If no sequence declares the type, that needs a shared id.
SELECT state, message FROM error_of($$SELECT inbox_claim('steps.a', 'a1', inbox_sequence('queue', 'k'))$$);
SELECT state FROM error_of($$SELECT inbox_try_claim('line', 'a1', inbox_sequence('queue', 'k'))$$);
SELECT state FROM error_of($$SELECT takes('numbers', 'n1'), inbox_claim('numbers', 'n1', inbox_sequence('queue', 'k'))$$);
SELECT inbox_claim('loose', 'done', inbox_sequence('steps', 'k')), inbox_fail('loose', 'failed', inbox_sequence('steps', 'k')),
    inbox_claim('loose', 'done', inbox_sequence('steps', 'l')), inbox_claim('loose', 'new', inbox_sequence('steps_skip', 'k'));
SELECT e.state, e.message FROM (VALUES ('claim', 'done'), ('claim', 'failed'), ('fail', 'failed')) AS v (verb, id),
    error_of(format($$SELECT inbox_%s('loose', %L, inbox_sequence('steps_skip', 'k'))$$, verb, id)) AS e;
ROLLBACK TO clean;

-- A consumer makes a dead letter of it, which keeps its place. Its owner's message with that id, earlier or later, is not affected.
SELECT takes('steps', 'a1'), takes('typed', 'a1', type => 'steps.a'), fails('typed', 'a1 a2', type => 'steps.a'), takes('steps', 'a2'),
    takes('typed', 'a1', type => 'steps.a'), fails('typed', 'a1', type => 'steps.a'), takes('typed', 'b3'), stores('typed');
SELECT type, last_error FROM inbox_messages WHERE name = 'typed' AND idempotence_id = 'a1';
SELECT inbox_retry(row_of('typed', 'a1')), inbox_skip(row_of('typed', 'a1')), inbox_force(row_of('typed', 'a2')), works('typed'),
    takes('typed', 'a1 a2', type => 'steps.a'), stores('typed');
SELECT fails('ends', 'a1', type => 'steps.a'), takes('ends', 'n2'), inbox_skip(row_of('ends', 'a1')), works('ends');
ROLLBACK TO clean;

-- inbox_next() does not hand out the messages of just any consumer.
SELECT puts('plain', 'other', NULL), state FROM error_of('SELECT inbox_next()');
ROLLBACK TO clean;

-- If a duplicate says that a message is released, it names the instance, so that inbox_next() takes that very message.
SELECT puts('plain', 'other', NULL), takes('line', 'm1'), puts('line', 'm2');
SELECT r.decision, r.released, n.idempotence_id FROM inbox_receive('line', 'm1', 'k') AS r, inbox_next(r.sequence_instance_id) AS n;
ROLLBACK TO clean;

-- An old process passes no context. It drops what a new one has processed or stored under the same type.
SELECT c, takes(c, 'a1'), puts(c, 'b2'), takes(c, 'a1 b2 a3', NULL), fails(c, 'a1', NULL), takes(c, 'a1', 'l', c || '.a'), takes(c, 'a1', 'l', c || CASE c WHEN 'steps' THEN '.x' ELSE '.b' END)
FROM unnest('{steps,typed}'::text[]) AS c;
-- If the sequence was a plain consumer, the old process need not pass the type either.
SELECT takes('plain', 'a0', NULL), inbox_declare_sequence('plain', messages => '[{"type": "plain.a"}, {"type": "plain.b"}]'), takes('plain', 'b1');
SELECT inbox_take('plain', 'b1', payload => 'p'), takes('plain', 'b1', NULL, 'old label'), inbox_take_batch('plain', '{b1,b2}', payloads => '{p,p}'), inbox_done();
ROLLBACK TO clean;

-- If its sequence then declares the type, a retry, a force or a resend runs it once, in its place.
CREATE FUNCTION declares(sequence text, VARIADIC types text[]) RETURNS void LANGUAGE sql AS $$
SELECT inbox_declare_sequence(sequence, ordering => 'arrival', messages => (SELECT jsonb_agg(jsonb_build_object('type', t)) FROM unnest(types) AS t)) $$;
SELECT declares('first', 'first.a', 'moved');
SELECT fails('typed', c || '1', c, 'moved'), takes('typed', 'a' || c, c) FROM unnest('{r,f,s}'::text[]) AS c;
-- These are forced or skipped before that, or have the id of a message of the other sequence.
SELECT fails('typed', 'done skipped ready held', 'k', 'moved'), takes('first', 'held', 'k', 'moved'), inbox_force(row_of('typed', 'done')), works('typed'),
    inbox_skip(row_of('typed', 'skipped')), inbox_force(row_of('typed', 'ready'));
SAVEPOINT stray;
SELECT declares('first', 'first.a'), declares('typed', 'typed.a', 'typed.b', 'moved');
SELECT works('typed'), inbox_retry(row_of('typed', 'r1')), works('typed'), inbox_force(row_of('typed', 'f1')), works('typed'),
    takes('typed', 's1', 's', 'moved'), works('typed');
SELECT inbox_retry(row_of('typed', 'held')), works('typed');
SELECT takes('typed', 'r1 f1 s1 done skipped ready held new', 'k', 'moved'), puts('typed', 'done', 'k', 'moved'),
    inbox_take_batch('typed', '{done,ready}', '{k,k}', '{p,p}', '{moved,moved}'), inbox_done(), stores('typed');
ROLLBACK TO stray;
-- It also runs once if no sequence has the type any more, or if its own accepts every type.
SELECT declares('first', 'first.a'), inbox_force(row_of('typed', 'f1')), works('typed'), fails('typed', 'f1 done r1', 'f', 'moved'), stores('typed');
ROLLBACK TO stray;
SELECT count(inbox_skip(id)) FROM inbox_messages WHERE name = 'typed' AND idempotence_id <> 'r1';
SELECT declares('typed', 'typed'), inbox_retry(row_of('typed', 'r1')), works('typed'), takes('typed', 'r1', 'r', 'moved');
ROLLBACK TO clean;
-- It counts as a predecessor.
SELECT fails('steps', 'm0', 'l', 'typed.b'), inbox_skip(row_of('steps', 'm0'));
SELECT fails('steps', 'm1', type => 'typed.b'), inbox_declare_sequence('typed', messages => '[{"type": "typed.a"}]'),
    inbox_declare_sequence('steps', messages => '[{"type": "typed.b"}, {"type": "steps.c", "releaseCondition": {"predecessor": "typed.b"}}]');
SELECT takes('steps', 'c2', type => 'steps.c'), inbox_retry(row_of('steps', 'm1')), works('steps'), takes('steps', 'm0', 'l', 'typed.b'), stores('steps');
ROLLBACK;
