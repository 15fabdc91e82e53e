-- Release conditions with failures, keepOrder and instances that have ended (G6, G7). ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

-- With skip, only a dead letter of the predecessor's type counts as passed: no retry, no rejected message, and no other context.
SELECT dies('steps_skip', 'a0', 'other'), dies('steps_skip', 'x1'), fails('steps_skip', 'a1'), takes('steps_skip', 'b1'), dies('steps_skip', 'a1'),
    stores('steps_skip');
SELECT puts('steps_skip', 'b2', 'l'), closes('steps_skip', 'l'), takes('steps_skip', 'c2', 'l');
SELECT dies('steps', 'a1'), takes('steps', 'b1');
ROLLBACK TO clean;

-- With keepOrder, a message waits for the stored ones of its own type and context, one after the other.
SELECT dies('queue', 'a0', 'other'), fails('queue', 'x1', delay => '1 hour'), takes('queue', 'a1 x2 x3'), inbox_retry(row_of('queue', 'x1')),
    takes('queue', 'x1'), stores('queue'), inbox_skip(row_of('queue', 'x2')), works('queue');
ROLLBACK TO clean;
-- Dead letters count with block only, and rejected messages never.
SELECT dies('queue', 'x1'), takes('queue', 'x2'), dies('queue_skip', 'x1'), takes('queue_skip', 'x2'), fails('queue_skip', 'x3'),
    takes('queue_skip', 'x4');
SELECT takes('queue', 'b1', 'l'), closes('queue', 'l'), takes('queue', 'a2 b2', 'l');
ROLLBACK TO clean;
-- A forced message that fails waits for the earlier ones again. Each skip releases the next one.
SELECT dies('queue', 'x1'), puts('queue', 'x2 x3'), inbox_force(row_of('queue', 'x3')), fails('queue', 'x3'), polls('queue'),
    inbox_skip(row_of('queue', 'x1')), inbox_skip(row_of('queue', 'x2')), works('queue');
ROLLBACK TO clean;
-- A type without the option can be overtaken.
SELECT inbox_declare_sequence('mixed', messages => '[{"type": "mixed.a", "keepOrder": true}, {"type": "mixed.b"}]'), dies('mixed', 'b1'),
    takes('mixed', 'b2');
ROLLBACK TO clean;

-- Recording releases all that wait.
SELECT takes('queue', 'b1 b2');
SELECT inbox_declare_sequence(name, messages => messages, recording_until => 'infinity') FROM sequence_type WHERE name = 'queue';
SELECT stores('queue');
ROLLBACK TO clean;

-- An instance that has ended lets a message wait only if its predecessors are stored there and will run.
SELECT puts('steps', 'b0', 'other'), puts('steps', 'a1'), closes('steps'), puts('steps', 'c1 b1 c2'), state_of('steps'), stores('steps');
SELECT dies('steps', 'a1'), stores('steps');
ROLLBACK TO clean;
SELECT dies('steps', 'a1'), puts('steps', 'x1'), closes('steps'), puts('steps', 'b1'), stores('steps');
SELECT puts('queue', 'a1'), dies('queue', 'x1'), closes('queue'), puts('queue', 'a2 x2'), stores('queue');
ROLLBACK TO clean;

-- An instance is complete when its required types have passed and nothing is left to process.
SELECT puts('steps', 'x1'), takes('steps', 'a1 b1 c1'), state_of('steps'), fails('steps', 'x1'), state_of('steps'), dies('steps', 'x1'),
    state_of('steps');
SELECT takes('steps', 'a2 b2', 'l'), dies('steps', 'c2', 'l'), state_of('steps', 'l');
SELECT takes('steps_skip', 'a1 b1'), dies('steps_skip', 'c1'), state_of('steps_skip');
ROLLBACK TO clean;

-- A message that is released or retried gets ahead of younger READY ones, and a poll still finds the context.
SELECT puts('steps', 'b1 x1'), takes('steps', 'a1'), polls('steps', 1), takes('steps', 'b1'), polls('steps');
SELECT dies('steps', 'a2', 'l'), puts('steps', 'x2', 'l'), inbox_retry(row_of('steps', 'a2')), inbox_skip(row_of('steps', 'a2')), polls('steps');
ROLLBACK;
