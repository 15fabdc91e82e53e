-- What housekeeping deletes or ends, and what it must keep (G8, G9). ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

CREATE FUNCTION ages(duration interval) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    UPDATE sequenced_message SET state_changed_at = state_changed_at - duration;
    UPDATE sequence_instance SET retain_until = retain_until - duration;
    UPDATE sequential_inbox_idempotence SET created_at = created_at - duration, processed_at = processed_at - duration;
    PERFORM inbox_housekeeping();
    RETURN (SELECT coalesce(string_agg(idempotence_id, ' ' ORDER BY id), '-') FROM sequenced_message);
END $$;
SAVEPOINT clean;

-- By default, no dead letter expires, whatever its consumer, and neither does its instance. Skipped messages do.
SELECT dies('plain', 'dead skipped', NULL), inbox_skip(row_of('plain', 'skipped')), dies('line_skip', 'passed'), dies('numbers', 'alone'),
    takes('steps', 'b1'), dies('steps', 'a2', 'l'), inbox_skip(row_of('steps', 'a2')), ages('29 days'), ages('2 days');
SELECT ages('100 years'), ages('100 years'), state_of('steps'), state_of('steps', 'l');
-- Once it is processed or skipped, its instance goes.
SELECT inbox_retry(row_of('plain', 'dead')), works('plain'), inbox_skip(row_of('steps', 'b1')), ages('31 days'), state_of('steps');
ROLLBACK TO clean;

-- The other cases have chosen a retention.
UPDATE inbox_setting SET value = '30 days' WHERE name = 'dead_letter_retention';
SAVEPOINT clean;

-- Dead letters and skipped messages of a plain consumer expire after 30 days. Messages that will still run never do.
SELECT dies('plain', 'dead skipped', NULL), inbox_skip(row_of('plain', 'skipped')), fails('plain', 'retry', NULL), puts('plain', 'ready', NULL),
    ages('29 days'), ages('2 days');
ROLLBACK TO clean;

-- A dead letter of an arrival stream stays while it blocks its line.
SELECT dies('line', 'blocks'), dies('line_skip', 'passed'), puts('line', 'ready closed', 'l'), closes('line', 'l'),
    ages('31 days');
ROLLBACK TO clean;

-- So does one of a position stream. One without a position may be what the waiting messages of its context lack.
SELECT dies('numbers', 'blocks1'), takes('numbers', 'taken1 waits2'), dies('numbers_skip', 'passed1'), dies('numbers', 'unknown'),
    dies('numbers', 'alone', 'l'), puts('numbers', 'ready1', 'l'), ages('31 days');
ROLLBACK TO clean;

-- A position that was skipped before its turn loses its errors, but is still passed. Other skipped messages go.
SELECT puts('numbers', 'n2 n3 x3'), inbox_fail_message(row_of('numbers', 'n2'), 'secret'), inbox_skip(row_of('numbers', 'n2')),
    inbox_skip(row_of('numbers', 'x3')), puts('numbers', 'm1', 'l'), inbox_skip(row_of('numbers', 'm1')), ages('31 days');
SELECT last_error, errors FROM sequenced_message WHERE state = 'SKIPPED';
SELECT takes('numbers', 'n1'), works('numbers'), ages('0');
ROLLBACK TO clean;

-- An instance expires after its retention, unless its consumer is paused or it belongs to a stream.
SELECT takes('steps', 'b1'), takes('queue', 'b2'), takes('numbers', 'n3'), inbox_pause('queue'), ages('13 days'), state_of('steps'),
    ages('2 days'), state_of('steps'), state_of('queue'), state_of('numbers');
-- Its dead letters keep it for their own retention.
SELECT ages('29 days'), state_of('steps'), ages('2 days'), state_of('steps');
ROLLBACK TO clean;

-- The dead letter of an open instance stays. An ended one stays while a message can still run, or a claim is young.
SELECT dies('queue', 'dead', type => 'queue.a'), inbox_pause('queue'), puts('steps', 'a1'), takes('steps', 'x1', 'empty'),
    takes('steps', 'x2', 'late'), closes('steps', 'late'), ages('13 days'), takes('steps', 'x3', 'late'), ages('2 days');
SELECT state_of('steps'), state_of('steps', 'empty'), state_of('steps', 'late');
SELECT ages('31 days'), state_of('steps'), state_of('steps', 'late');
ROLLBACK TO clean;

-- If a declaration takes the final type away, its instances no longer end, and those that have expired go on.
SELECT takes('ends', 'n1 n3'), ages('15 days'), takes('ends', 'n4', 'open', place => 1), state_of('ends'),
    inbox_declare_sequence('ends', messages => '[{"type": "ends.n"}, {"type": "ends.z"}]', ordering => 'position'), ages('15 days'),
    state_of('ends'), state_of('ends', 'open');
-- If it gets one again, they do.
SELECT inbox_declare_sequence('ends', messages => '[{"type": "ends.n"}, {"type": "ends.z", "final": true}]', ordering => 'position'),
    ages('0'), ages('15 days'), state_of('ends');
ROLLBACK TO clean;

-- They also go on if a young claim has moved their date.
SELECT takes('ends', 'n1'), ages('13 days'), takes('ends', 'n2'), ages('2 days'), state_of('ends'),
    inbox_declare_sequence('ends', messages => '[{"type": "ends.n"}, {"type": "ends.z"}]', ordering => 'position'), ages('0'),
    state_of('ends'), takes('ends', 'n4 n3'), works('ends');
ROLLBACK TO clean;

-- An instance that has expired rejects a message that would have to wait.
SELECT takes('steps', 'b1'), ages('15 days'), takes('steps', 'b2'), stores('steps');
ROLLBACK TO clean;

-- In a line that goes on, a dead letter that was passed expires by itself. In a sequence that ends, it stays with its instance.
SELECT dies('line_skip', 'passed'), dies('ends_skip', 'n1'), inbox_pause('ends_skip'), puts('line_skip', 'young'), ages('29 days'),
    dies('line_skip', 'young'), puts('line_skip', 'next'), ages('2 days'), works('line_skip');
ROLLBACK;
