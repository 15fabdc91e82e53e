-- Functions that were written for one ordering, mixed with the others. And the options of the orderings.
\a \t
\set VERBOSITY terse
CREATE FUNCTION got(type text, key text, context text, place bigint = NULL) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN (inbox_receive(type, key, context, 'p', "position" => place)).decision;
END $$;
CREATE FUNCTION record_of(type text, key text) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT id FROM sequenced_message WHERE message_type = type AND idempotence_id = key);
END $$;
SELECT inbox_declare_sequence('or_line', ordering => 'arrival'),
    inbox_declare_sequence('or_stream', '1 day', '[{"type": "or_stream"}]', 'position'),
    inbox_declare_sequence('or_long', '90 days', '[{"type": "or_long"}]', 'position'),
    inbox_declare_sequence('or_ends', '1 day', '[{"type": "or_ends"}, {"type": "or_final", "final": true}]', 'position'),
    inbox_declare_sequence('or_steps', '1 day', '[{"type": "or_steps"}]');
\set each 'unnest(''{or_line,or_stream,or_long,or_ends,or_steps}''::text[]) AS z'

-- inbox_receive() and inbox_claim() have one claim, and inbox_fail() gives back that of inbox_claim() only.
SELECT z, got(z, '1', 'k', 1), inbox_claim(z, '1', inbox_sequence(z, 'k')), inbox_claim(z, '2', inbox_sequence(z, 'k')), got(z, '2', 'k', 2) FROM :each;
SELECT z, inbox_fail(z, '1', inbox_sequence(z, 'k')), inbox_fail(z, '2', inbox_sequence(z, 'k')), inbox_claim(z, '2', inbox_sequence(z, 'k')) FROM :each;
-- A line moves on when inbox_claim() takes its first message.
SELECT inbox_fail('or_line', '2', inbox_sequence('or_line', 'k')), got('or_line', '3', 'k'),
    inbox_claim('or_line', '2', inbox_sequence('or_line', 'k')), drain(inbox_sequence('or_line', 'k'));

-- Skipping a rejected message does not finish the position of another one.
SELECT inbox_fail('or_stream', 's1', inbox_sequence('or_stream', 's'), 'e', '1 hour', 'p', "position" => 1),
    got('or_stream', 'rival', 's', 1), got('or_stream', 's2', 's', 2), inbox_skip(record_of('or_stream', 'rival')),
    drain(inbox_sequence('or_stream', 's'));
SELECT inbox_retry(record_of('or_stream', 's1')), drain(inbox_sequence('or_stream', 's'));

-- In an instance that has ended, a forced or skipped message keeps a free position.
SELECT got('or_ends', 'e1', 'e', 1), got('or_ends', 'e2', 'e', 2);
UPDATE sequence_instance SET retain_until = '2000-01-01' WHERE name = 'or_ends' AND context_id = 'e';
SELECT expired > 0 FROM inbox_housekeeping();
SELECT got('or_ends', 'e4', 'e', 4), got('or_ends', 'e6', 'e', 6), got('or_ends', 'e3', 'e', 3), got('or_ends', 'rival', 'e', 3);
SELECT idempotence_id, rejected_because FROM inbox_messages WHERE name = 'or_ends' ORDER BY id;
SELECT inbox_force(record_of('or_ends', 'e4')), drain(inbox_sequence('or_ends', 'e')), got('or_ends', 'e5', 'e', 5),
    inbox_skip(record_of('or_ends', 'e6')), got('or_ends', 'e7', 'e', 7);

-- A failure cannot block a context of another sequence, and a consumer cannot take the name of a stream's claims.
SELECT inbox_fail('or_stream', 'x', inbox_sequence('or_line', 'k'));
SELECT (error_of(format(call, chr(1) || 'or_line'))).state FROM unnest(ARRAY[
    'SELECT inbox_claim(%L, ''x'')', 'SELECT inbox_try_claim(%L, ''x'')', 'SELECT inbox_claim_batch(%L, ''{x}'')',
    'SELECT inbox_release(%L, ''1'')', 'SELECT inbox_annotate(%L, ''1'', ''{}'')', 'SELECT inbox_fail(%L, ''1'')',
    'SELECT inbox_put(%L, ''x'', NULL, NULL)']) AS call;

-- A message without a context fails and is retried, although its consumer is named like an arrival type.
SELECT inbox_claim('or_line', 'plain'), inbox_fail('or_line', 'plain', NULL, 'e', '0', 'p');
SELECT idempotence_id, context_id FROM inbox_next(consumers => '{or_line}');

-- What was deleted with its instance was never handled.
SELECT inbox_fail('or_line', 'm1', inbox_sequence('or_line', 'deleted')), got('or_line', 'm2', 'deleted'), got('or_stream', 'm2', 'deleted', 2);
DELETE FROM sequence_instance WHERE context_id = 'deleted';
SELECT got('or_line', 'm2', 'deleted'), got('or_stream', 'm2', 'deleted', 2);

-- The ids of a dropped stream stay known.
SELECT inbox_declare_sequence('or_dropped', ordering => 'arrival'), got('or_dropped', '1', 'k'), inbox_drop_sequence('or_dropped');
SELECT inbox_declare_sequence('or_dropped', messages => '[{"type": "or_dropped"}]'), got('or_dropped', '1', 'k'),
    inbox_claim('or_dropped', '1', inbox_sequence('or_dropped', 'k')), got('or_dropped', '2', 'k');

-- After dead_letter_retention, a stream loses the dead letters that hold nothing back, and the error texts of skipped messages.
SELECT got('or_stream', 'late', 's', 1), inbox_fail('or_stream', 'blocker', inbox_sequence('or_stream', 's'), 'e', "position" => 3),
    inbox_fail('or_stream', 'awaited', inbox_sequence('or_stream', 'deleted'), 'e'),
    inbox_fail('or_stream', 'skipped', inbox_sequence('or_stream', 's'), 'personal', "position" => 9), inbox_skip(record_of('or_stream', 'skipped'));
UPDATE inbox_setting SET value = '30 days' WHERE name = 'dead_letter_retention';
UPDATE sequenced_message SET state_changed_at = now() - interval '31 days' WHERE message_type = 'or_stream';
SELECT got('or_stream', 'recent', 's', 1);
SELECT FROM inbox_housekeeping();
SELECT idempotence_id, state, last_error, jsonb_array_length(errors) FROM sequenced_message WHERE message_type = 'or_stream' ORDER BY id;

-- The second claims that 0.5.0 made for a position stream with a long retention count for that long.
-- Today's stream makes none, or the INSERT would fail.
SELECT count(got('or_long', md5(n::text), 'long', n)) FROM generate_series(1, 100) AS n;
INSERT INTO sequential_inbox_idempotence (message_type, idempotence_id, sequence_instance_id, created_at, processed_at)
    SELECT 'or_long', id, inbox_sequence('or_long', 'long'), '2000-01-01', now() - CASE WHEN id > 'd' THEN 91 ELSE 89 END * interval '1 day'
    FROM generate_series(1, 100) AS n, md5(n::text) AS id;
CALL rotate();
CALL rotate();
CALL rotate();
SELECT md5(n::text) > 'd' AS is_expired, got('or_long', md5(n::text), 'long', n), count(*) FROM generate_series(1, 100) AS n GROUP BY 1, 2 ORDER BY 1;
-- Younger claims with lower ids do not keep housekeeping from the old ones.
UPDATE sequential_inbox_idempotence SET processed_at = '2000-01-01' WHERE message_type = 'or_long' AND idempotence_id > 'a';
SELECT count(*) FROM generate_series(1, 10) AS n, inbox_housekeeping(10 + n * 0);
SELECT max(idempotence_id) BETWEEN '9' AND 'a' FROM sequential_inbox_idempotence WHERE message_type = 'or_long';

-- startAnywhere: a context starts at the first position that it sees, even if that message fails.
SELECT inbox_declare_sequence('or_join', messages => '[{"type": "or_join", "startAnywhere": true}]', ordering => 'position');
SELECT n, got('or_join', 'a' || n, 'a', n) FROM unnest('{41,43,40,42}'::int[]) AS n;
SELECT inbox_fail('or_join', 'b7', inbox_sequence('or_join', 'b'), 'e', '0', 'p', "position" => 7), got('or_join', 'b8', 'b', 8),
    drain(inbox_sequence('or_join', 'b')), got('or_stream', 'a41', 'a', 41);
SELECT inbox_fail('or_join', 'c1', inbox_sequence('or_join', 'c'), "position" => 1), got('or_join', 'c2', 'c', 2);
-- A duplicate starts nothing.
SELECT inbox_claim('or_join', 'd3'), inbox_put('or_join', 'd3', 'd', 'p', "position" => 3), inbox_put('or_join', 'd4', 'd', 'p', "position" => 4),
    got('or_join', 'd5', 'd', 5), drain(inbox_sequence('or_join', 'd'));

-- keepOrder: a message never overtakes a stored one of its type and context.
SELECT inbox_declare_sequence('or_kept', messages => '[{"type": "or_created"},
    {"type": "or_updated", "releaseCondition": {"predecessor": "or_created"}, "keepOrder": true},
    {"type": "or_noted", "releaseCondition": {"predecessor": "or_created"}}]');
SELECT got('or_updated', 'u1', 'k'), got('or_noted', 'n1', 'k'), got('or_created', 'c', 'k'), got('or_updated', 'u2', 'k'), got('or_noted', 'n2', 'k');
SELECT inbox_fail_message(record_of('or_updated', 'u1')), drain(inbox_sequence('or_kept', 'k')), got('or_updated', 'u3', 'k');
SELECT waits_for = ARRAY['message ' || record_of('or_updated', 'u1')] FROM inbox_sequences WHERE sequence_name = 'or_kept';
SELECT got('or_updated', 'u1', 'k'), drain(inbox_sequence('or_kept', 'k')), got('or_updated', 'u4', 'k');
-- A failed message that is resent with another context is the last one there.
SELECT inbox_fail('or_updated', 'moved', inbox_sequence('or_kept', 'k')), got('or_updated', 'l1', 'l'), got('or_created', 'l', 'l'),
    got('or_updated', 'moved', 'l'), drain(inbox_sequence('or_kept', 'l'));
SELECT inbox_declare_sequence('or_ignored', messages => '[{"type": "or_ignored", "keepOrder": true, "optional": true}]', ordering => 'arrival');

SELECT * FROM inbox_check();
