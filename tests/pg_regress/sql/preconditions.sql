-- New messages that look ordinary, but need a rule of the general path. ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

-- A paused plain consumer stores them.
SELECT takes('plain', 'm1', NULL), inbox_pause('plain'), takes('plain', 'm2', NULL), stores('plain');
ROLLBACK TO clean;

-- They need a payload, although they could run now.
SELECT state FROM error_of($$SELECT inbox_take('plain', 'm1')$$);
SELECT state FROM error_of($$SELECT inbox_take('line', 'm1', 'k')$$);
SELECT state FROM error_of($$SELECT inbox_take('numbers', 'n1', 'k', "position" => 1)$$);

-- The next position also passes a later one that was forced.
SELECT takes('numbers', 'n1 n3'), inbox_force(row_of('numbers', 'n3')), takes('numbers', 'n3 n2 n4'), state_of('numbers');
ROLLBACK TO clean;

-- A final type closes its instance.
SELECT takes('ends', 'n1 n2 z3'), state_of('ends');
ROLLBACK TO clean;

-- A stream without types knows an id that has come without a context.
SELECT takes('line', 'm1', NULL), takes('line', 'm1'), takes('numbers', 'n2', NULL), takes('numbers', 'n1 n2'), state_of('numbers');
ROLLBACK;
