-- A paused consumer stores what it gets, and runs nothing. ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

-- Takes store, single or in a batch, and other consumers go on.
SELECT puts('line', 'm1'), inbox_pause('line'), takes('line', 'm1 m2'), inbox_take_batch('line', '{m3,m4}', '{k,l}', '{p,p}'),
    inbox_put_batch('line', '{m5,m4}', '{l,l}', '{p,p}'), polls('line'), stores('line');
SELECT takes('numbers', 'n1'), puts('numbers', 'n2'), polls('numbers'), inbox_pause('numbers'), inbox_resume('numbers'), polls('line');
SELECT inbox_take_batch('line', '{m1,m2,m3}', '{k,k,k}'), inbox_resume('line'), works('line');
ROLLBACK TO clean;

-- A take gives the lease of a stored message back, so that it does not count as a crash. A put of a copy does not.
SELECT puts('line', 'm1'), puts('line', 'm2', 'l'), polls('line'), inbox_pause('line'), takes('line', 'm1'), puts('line', 'm2', 'l'),
    inbox_resume('line'), polls('line');
ROLLBACK TO clean;

-- In an instance that has ended, a due retry does not get its successor rejected just because nobody may poll.
SELECT fails('numbers', 'n1'), closes('numbers'), inbox_pause('numbers'), takes('numbers', 'n2'), inbox_resume('numbers'), works('numbers');
ROLLBACK TO clean;

-- Resuming extends only the open instances of that consumer.
SELECT puts('steps', 'b1'), takes('steps', 'a2 b2 c2', 'complete'), puts('queue', 'b1'), inbox_pause('steps');
CREATE TABLE before_resume AS SELECT id, retain_until FROM sequence_instance;
SELECT inbox_resume('steps');
SELECT name, context_id, i.retain_until > b.retain_until FROM sequence_instance i JOIN before_resume b USING (id) ORDER BY id;
ROLLBACK TO clean;

-- A plain consumer is known by its stored messages, but a type of a sequence is no consumer.
SELECT dies('plain', 'm1', NULL), dies('steps', 'a1'), inbox_pause('plain');
SELECT inbox_pause('steps.a'), inbox_pause('unknown');
ROLLBACK;
