-- A stored message runs only when it is due and first in its context (G6). ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

-- A READY message does not pass an earlier retry that is due, but it does pass one that is not.
SELECT fails('steps', 'a1'), puts('steps', 'a2'), takes('steps', 'a2'), stores('steps'), takes('steps', 'a1 a2');
SELECT fails('steps', 'a3', delay => '1 hour'), puts('steps', 'a4'), takes('steps', 'a3 a4');
ROLLBACK TO clean;
SELECT fails('line', 'm1'), puts('line', 'm2'), inbox_force(row_of('line', 'm2')), takes('line', 'm2'), takes('line', 'm1 m2');
ROLLBACK TO clean;

-- A forced message releases nothing, so a poll does not return the messages behind it.
SELECT puts('numbers', 'n2 n3'), inbox_force(row_of('numbers', 'n2')), polls('numbers'), takes('numbers', 'n2 n3'), stores('numbers');
SELECT dies('line', 'm1'), puts('line', 'm2 m3'), inbox_force(row_of('line', 'm2')), polls('line'), takes('line', 'm2 m3');
SELECT fails('line_skip', 'm1', delay => '1 hour'), puts('line_skip', 'm2 m3'), inbox_force(row_of('line_skip', 'm2')), polls('line_skip');
ROLLBACK TO clean;

-- Nor does a batch take them.
SELECT dies('line', 'm1'), puts('line', 'm2 m3'), inbox_force(row_of('line', 'm2')), inbox_take_batch('line', '{m2,m3}', '{k,k}');
SELECT puts('line', 'x1 x2 x3 x4', 'x'), inbox_force(row_of('line', 'x3')), takes('line', 'x1', 'x'),
    inbox_take_batch('line', '{x3,x4}', '{x,x}'), works('line');
ROLLBACK TO clean;

-- A take requeues only the retries of its own context.
SELECT fails('steps', 'a1'), fails('line', 'm1'), takes('line', 'm1'), stores('steps');
ROLLBACK TO clean;

-- A released message does not inherit the lease of another context.
SELECT puts('line', 'x1 x2 x3', 'x'), polls('line'), puts('line', 'm1 m2'), takes('line', 'm1'), polls('line');
ROLLBACK TO clean;

-- A resend deletes only its own failure, not that of another consumer with the same id.
SELECT inbox_fail('plain', 'm1'), inbox_fail('other', 'm1'), takes('plain', 'm1', NULL), stores('other');
ROLLBACK TO clean;

-- With startAnywhere, a first message that is only stored fixes the start, too.
SELECT puts('anywhere', 'n5'), state_of('anywhere'), puts('anywhere', 'n4 n6'), works('anywhere');
ROLLBACK;
