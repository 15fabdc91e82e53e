-- Batches of stored messages have the results of single calls. ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

-- A run must start at the head, in order and without holes. It releases its successor, or closes its line.
SELECT puts('line', 'm1 m2 m3'), puts('line', 'other', 'l');
SELECT batch('take', 'line', 'm1 m2');
SELECT batch('take', 'line', 'm1 m2 m3');
SELECT batch('take', 'line', 'm2 m3'), batch('take', 'line', 'm1 m3'), batch('take', 'line', 'm2 m1');
SELECT batch('take', 'line', 'm1 m2 m3 new'), batch('take', 'line', 'm1 m1');
SELECT batch('put', 'line', 'm1 m2'), batch('take', 'line', 'm1/l m2');
SELECT inbox_force(row_of('line', 'm3')), batch('take', 'line', 'm1'), batch('take', 'line', 'm1 m2');
ROLLBACK TO clean;

-- The type is part of the key.
SELECT puts('typed', 'm', type => 'typed.a'), puts('typed', 'm', type => 'typed.b'), inbox_take_batch('typed', '{m}', '{k}', NULL, '{typed.b}');
SELECT puts('steps', 'm', type => 'steps.a'), puts('steps', 'm', type => 'steps.x'), inbox_take_batch('steps', '{m}', '{k}', NULL, '{steps.x}');
ROLLBACK TO clean;

-- A failure within a line ends the run, unless it is a dead letter that is skipped.
SELECT puts('line', 'm1 m2 m3'), inbox_fail_message(row_of('line', 'm2')), batch('take', 'line', 'm1 m3');
SELECT puts('line_skip', 'm1 m2 m3'), inbox_fail_message(row_of('line_skip', 'm2')), batch('take', 'line_skip', 'm1 m3');
SELECT inbox_fail_message(row_of('line_skip', 'm2'), retry_after => '1 hour'), batch('take', 'line_skip', 'm1 m3');
ROLLBACK TO clean;

-- Positions: a run ends at a gap, and the positions behind it that are forced, skipped or dead are passed.
SELECT puts('numbers', 'n1 n2 n4'), batch('take', 'numbers', 'n1 n2'), batch('take', 'numbers', 'n1 n2 n4');
SELECT puts('numbers', 'n3'), inbox_skip(row_of('numbers', 'n3')), batch('take', 'numbers', 'n1 n2');
ROLLBACK TO clean;
SELECT puts('numbers', 'n2 n3'), inbox_force(row_of('numbers', 'n2')), batch('take', 'numbers', 'n2'), batch('take', 'numbers', 'n2 n3');
SELECT takes('numbers', 'n2'), puts('numbers', 'n1'), batch('take', 'numbers', 'n1');
SELECT puts('numbers_skip', 'n1 n2 n3'), inbox_fail_message(row_of('numbers_skip', 'n2')), batch('take', 'numbers_skip', 'n1');
ROLLBACK TO clean;
SELECT puts('ends', 'n1 z2'), batch('take', 'ends', 'n1'), batch('take', 'ends', 'n1 z2');
SELECT puts('numbers', 'n1 n2'), batch('take', 'numbers', 'n1 n2'), closes('numbers'), batch('take', 'numbers', 'n1');
SELECT puts('line', 'm1'), closes('line'), batch('take', 'line', 'm1');
ROLLBACK TO clean;

-- Conditions: a message that the run releases, or a retry that is due, gets ahead of younger ones.
SELECT puts('steps', 'b1 a1 a2'), batch('take', 'steps', 'a1 a2'), batch('take', 'steps', 'a2');
SELECT takes('queue', 'a0'), puts('queue', 'a1 a2 b1'), batch('take', 'queue', 'a1 b1');
ROLLBACK TO clean;
SELECT fails('steps', 'a1'), puts('steps', 'a2'), batch('take', 'steps', 'a2');
ROLLBACK TO clean;
SELECT takes('steps', 'a0', 'other'), takes('steps', 'x0'), puts('steps', 'b1 a1 a2'), batch('take', 'steps', 'a1 a2');
ROLLBACK TO clean;

-- A plain consumer takes only its own READY messages and due retries.
SELECT puts('plain', 'm1 m2', NULL), puts('other', 'm1', NULL), dies('plain', 'dead', NULL), fails('plain', 'due', NULL),
    batch('take', 'plain', 'm1/ dead/ due/');
SELECT puts('steps', 'a1'), inbox_take_batch('plain', '{m1}'), inbox_take_batch('steps.a', '{a1}', NULL, '{p}'), stores('other'), stores('steps');
ROLLBACK TO clean;

-- A resend that leaves its old context affects both, so the given order counts.
SELECT inbox_fail('line', 'm1', inbox_sequence('line', 'k')), batch('take', 'line', 'm2 m1/a'), batch('take', 'line', 'm1/z m2');
ROLLBACK TO clean;

-- A stored message that occurs twice runs once.
SELECT puts('plain', 'm1', NULL), batch('take', 'plain', 'm1/ m1/');
ROLLBACK TO clean;

-- A forced message without a position does not move its context on.
SELECT dies('numbers', 'none'), inbox_force(row_of('numbers', 'none')), batch('take', 'numbers', 'none');
ROLLBACK TO clean;

-- The READY messages of another context are no part of a run.
SELECT puts('steps', 'a1', 'l'), puts('steps', 'a2'), batch('take', 'steps', 'a1'), puts('line', 'x1', 'x'), dies('line', 'm1'),
    puts('line', 'm2'), batch('take', 'line', 'm2');
ROLLBACK TO clean;

-- The retry of a position that was passed does not stand in for the missing next one.
SELECT dies('numbers_skip', 'n1'), puts('numbers_skip', 'n3'), inbox_retry(row_of('numbers_skip', 'n1')), batch('take', 'numbers_skip', 'n1 n3');
ROLLBACK;
