-- What counts as an attempt, and where a failure is stored (G5). ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

-- Five conflicts in a row use no attempt and ignore the backoff, and the sixth counts. A postponement never does.
SELECT array_agg(inbox_record_failure('plain', 'm1', NULL, 'p', max_attempts => 1, backoff => '0', sqlstate => '40001'))
FROM generate_series(1, 6);
SELECT array_agg(inbox_record_failure('plain', 'm2', NULL, 'p', backoff => '0', sqlstate => '40001')) FROM generate_series(1, 5);
SELECT postpones('plain', 'm2', '1 hour', NULL), inbox_record_failure('plain', 'm3', NULL, 'p', backoff => '1 day', sqlstate => '40001');
SELECT idempotence_id, attempts, date_trunc('hour', next_attempt_at - state_changed_at + '1 min') FROM inbox_messages ORDER BY id;
ROLLBACK TO clean;

-- A failure of a stored message keeps the stored content, whatever the caller passes.
SELECT inbox_put('plain', 'm1', NULL, 'first', message_key => 'key', headers => '{}'), fails('plain', 'm1', NULL, payload => 'second'),
    puts('plain', 'm2', NULL, payload => NULL), fails('plain', 'm2', NULL);
SELECT id, payload_text, message_key, headers FROM inbox_poll('plain');
ROLLBACK TO clean;

-- inbox_fail() stores a text as it is, and NULL as it does for bytes. A driver's varchar selects the same overload.
SELECT inbox_fail('plain', 'm1', payload_text => 'a\\b'), inbox_fail('plain', 'm2', payload_text => NULL),
    inbox_fail('plain', 'm3', payload_text => NULL, headers => '{}'), inbox_fail('plain'::varchar, 'm4'::varchar, headers => '{}'),
    inbox_fail('plain'::varchar, 'm5', NULL, NULL, NULL, 'bytes'), inbox_fail('plain', uuid_in(repeat('0', 32)::cstring), payload_text => '');
SELECT left(idempotence_id, 2), convert_from(payload, 'UTF8'), payload IS NULL, is_tombstone FROM sequenced_message ORDER BY id;
SELECT inbox_fail('plain', 'm6', payload => 'a', payload_text => 'b');
ROLLBACK TO clean;

-- A resend that replaces a dead letter replaces its key and headers, too, and a tombstone its payload.
SELECT inbox_record_failure('numbers', 'n1', 'k', 'old', message_key => 'key', headers => '{}'), puts('numbers', 'n1', payload => NULL),
    stores('numbers');
SELECT id, payload_text, message_key, headers FROM inbox_poll('numbers');
ROLLBACK TO clean;

-- An invalid message keeps a valid position, so that its context waits for it and goes on after its retry.
SELECT dies('ends', 'x1'), takes('ends', 'n2'), stores('ends'), inbox_retry(row_of('ends', 'x1')),
    inbox_declare_sequence('ends', messages => '[{"type": "ends.n"}, {"type": "ends.x"}]', ordering => 'position'),
    inbox_retry(row_of('ends', 'x1')), works('ends');
ROLLBACK TO clean;

-- If both its id and its context are invalid, it gets a substitute id.
SELECT dies('line', repeat('x', 1025), ''), stores('line');
ROLLBACK TO clean;

-- A failure that must wait is stored, even while another take of the transaction is not done.
SELECT inbox_take('plain', 'm1', NULL, 'p'), fails('numbers', 'n2'), stores('numbers');
-- That of the message itself is refused, also after RESET ALL, or if its inbox_done() was rolled back.
RESET ALL;
SELECT fails('plain', 'm1', NULL);
ROLLBACK TO clean;
SELECT inbox_take('plain', 'm1', NULL, 'p');
SAVEPOINT handler;
SELECT inbox_done();
ROLLBACK TO handler;
SELECT fails('plain', 'm1', NULL);
ROLLBACK TO clean;
-- A cursor of the application is no guard.
DECLARE unrelated CURSOR FOR SELECT 1;
SELECT takes('plain', 'm1', NULL), fails('plain', 'm1', NULL);
ROLLBACK TO clean;

-- A retry that its sequence no longer accepts becomes a dead letter instead of being due for ever.
SELECT takes('steps', 'b1'), inbox_force(row_of('steps', 'b1')), fails('steps', 'b1'), closes('steps'), polls('steps'), stores('steps');
-- In an open instance, it waits for its predecessor again.
SELECT takes('steps', 'b2', 'l'), inbox_force(row_of('steps', 'b2')), fails('steps', 'b2', 'l'), polls('steps'), stores('steps'),
    takes('steps', 'a2', 'l'), works('steps');
ROLLBACK TO clean;

-- A resend in another context frees the line that its failure has held back, whether it runs, waits or fails there.
SELECT inbox_fail('line', 'm1', inbox_sequence('line', 'k')), puts('line', 'm2'), takes('line', 'm1', 'l'), stores('line');
SELECT inbox_fail('queue.a', 'a1', inbox_sequence('queue', 'k')), puts('queue', 'a2'), dies('queue', 'a3', 'l'), takes('queue', 'a1', 'l'),
    stores('queue');
SELECT inbox_fail('typed.a', 'a1', inbox_sequence('typed', 'k')), puts('typed', 'a2'), fails('typed', 'a1', 'l'), stores('typed');
ROLLBACK TO clean;
-- It joins the end of the new line, and does not bring its old place along.
SELECT inbox_fail('line', 'm1', inbox_sequence('line', 'k')), puts('line', 'x1 x2', 'l'), takes('line', 'm1', 'l'), works('line');
SELECT inbox_fail('line', 'm2', inbox_sequence('line', 'm')), puts('line', 'y1 y2', 'n'),
    inbox_fail('line', 'm2', inbox_sequence('line', 'n'), retry_after => '0', payload => 'p'), works('line');
SELECT inbox_fail('queue.a', 'a1', inbox_sequence('queue', 'k')), puts('queue', 'a2 a3', 'l'), takes('queue', 'a1', 'l'), works('queue');
ROLLBACK;
