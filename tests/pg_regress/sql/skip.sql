-- What inbox_skip() keeps of a message, who sees it, and when it goes. ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

CREATE VIEW kept AS
    SELECT idempotence_id, encode(payload, 'escape'), headers, last_error, replace(v.skipped_by, session_user, 'me'), v.skip_reason
    FROM (SELECT id, skipped_by, skip_reason FROM inbox_skipped_messages) AS v JOIN sequenced_message USING (id) ORDER BY id;
SAVEPOINT clean;

-- Only keep_payload keeps the payload. Each argument can be passed alone. A kept message never runs.
SELECT dies('plain', 'a b c d', NULL);
UPDATE sequenced_message SET headers = '{"h": 1}';
SELECT inbox_skip(row_of('plain', 'a')), inbox_skip(row_of('plain', 'b'), 'test order'),
    inbox_skip(row_of('plain', 'c'), keep_payload => true),
    inbox_skip(row_of('plain', 'd'), reason => 'fraud', keep_payload => true, skipped_by => 'alice');
TABLE kept;
SELECT works('plain'), takes('plain', 'c d', NULL), inbox_retry(max(id)), inbox_force(max(id)) FROM sequenced_message;
-- A second skip changes nothing, except that it deletes a kept payload, so that an erasure reaches it.
SELECT inbox_skip(id, 'again', true), inbox_skip(id) FROM inbox_skipped_messages ORDER BY id;
TABLE kept;
ROLLBACK TO clean;

-- The details of its errors go with the payload, at the first skip or at a later one.
SELECT inbox_fail('plain', id, error => E'no such card\nDETAIL: ' || n, payload => 'p')
FROM unnest('{a,b,c}'::text[]) AS id, generate_series(1, 2) AS n;
SELECT inbox_skip(id, idempotence_id <> 'a') FROM inbox_messages ORDER BY id;
UPDATE sequenced_message SET payload = NULL WHERE idempotence_id = 'c';     -- as 0.18.0 has left it
SELECT idempotence_id, m::text ~ 'DETAIL', inbox_skip(id) FROM sequenced_message m ORDER BY id;
SELECT last_error, jsonb_path_query_array(errors, '$[*].error'), errors -> 1 ? 'at', inbox_skip(id) FROM sequenced_message;
ROLLBACK TO clean;

-- What stays of an error. This lists the wrong ones. ../../conformance/failing.sql has the real errors of the drivers.
SELECT error, _inbox_error_headline(error) FROM (VALUES
    (E'\n timeout\r\n  at ship', 'timeout'),
    ('can''t reach the bank''s POST /charges/7 -> 503 [503]', 'can''t reach the bank''s POST /charges/7 -> 503 [503]'),
    ('card 4111 1111-1111 of ada@example.com was refused', 'card # # of # was refused'),
    ('Post "https://bank/ada": connection refused', 'Post ...: connection refused'),
    ('404 for url: https://bank/users/ada is final', '404 for url: https://bank/... is final'),
    ('no user "Ada "the" Countess" here', 'no user ...'),
    (E'no user "Ada" the\nCountess" here', 'no user ...'),
    ('no user "Ada" ' || repeat('the ', 80) || 'Countess"', 'no user ...'),
    ('cannot decode b''s Ada''', 'cannot decode b ...'),
    ('{"holder": "Ada"}', '...'),
    ('refused: Key (holder)=(Ada) exists', 'refused: Key ...'),
    ('refused. Detail: Ada', 'refused. Detail: ...'),
    ('failed: select 737 from card', 'failed: select ...'),
    ('ERROR: division by zero (SQLSTATE 22012)', 'ERROR: division by zero (SQLSTATE 22012)'),
    (E'ERROR: bad uuid: "a" Ada\n" (SQLSTATE 22P02)', 'ERROR: bad uuid: ... (SQLSTATE 22P02)'),
    ('', '')) AS e (error, headline)
WHERE (_inbox_error_headline(error), _inbox_error_headline(headline)) IS DISTINCT FROM (headline, headline);

-- Wrong arguments leave the message as it is.
SELECT dies('plain', 'a', NULL);
SELECT state, message, detail, hint FROM error_of($$SELECT inbox_skip(row_of('plain', 'a'), 'why', NULL)$$);
-- A driver may send a boolean without a type.
SELECT state, message FROM unnest('{true,false,t,F}'::text[]) AS value,
    error_of(format($$SELECT inbox_skip(row_of('plain', 'a'), %L)$$, value));
SELECT state FROM error_of($$SELECT inbox_skip(row_of('plain', 'a'), keep_payload => 'true')$$);
SELECT state, message FROM error_of($$SELECT inbox_skip(row_of('plain', 'a'), repeat('x', 10001))$$);
SELECT state, message FROM error_of($$SELECT inbox_skip(row_of('plain', 'a'), 'why', true, repeat('x', 1025))$$);
SELECT inbox_skip(row_of('plain', 'a'), repeat('x', 10000) COLLATE "C", true, repeat('x', 1024));
ROLLBACK TO clean;

-- With each ordering, the successors of a kept message run, and no view counts it as processed.
SELECT dies('steps', 'a1'), puts('steps', 'b2'), dies('line', 'm1'), puts('line', 'm2'), dies('ends', 'n1'), puts('ends', 'n2'),
    dies('numbers', 'p1'), puts('numbers', 'p2'), dies('plain', 'x1', NULL);
SELECT count(*) FILTER (WHERE inbox_skip(id, 'why', true)) FROM inbox_dead_letters;
SELECT sequence_name, processed, skipped FROM inbox_sequences ORDER BY 1;
SELECT id2, processed_at, skipped_at <= clock_timestamp() FROM inbox_claims WHERE id2 LIKE '_1' ORDER BY 1;
SELECT works('steps'), works('line'), works('ends'), works('numbers');
SELECT count(skipped_at) FROM inbox_claims WHERE id2 LIKE '_2';
SELECT * FROM inbox_check();
ROLLBACK TO clean;

-- The planner's statistics have no sample of who skipped a message, or why.
SELECT dies('plain', 'a', NULL), inbox_skip(row_of('plain', 'a'), 'why');
ANALYZE sequenced_message;
SELECT attname FROM pg_stats WHERE tablename = 'sequenced_message' AND attname IN ('state', 'skipped_by', 'skip_reason');
ROLLBACK TO clean;

-- A monitor learns that a message was skipped, but no text.
SELECT dies('plain', 'a', NULL), inbox_skip(row_of('plain', 'a'), 'why', true);
CREATE ROLE regress_skip_monitor;
SELECT inbox_grant('regress_skip_monitor', 'monitor');
SET ROLE regress_skip_monitor;
SELECT idempotence_id, attempts, payload_size, last_error, skipped_by, skip_reason FROM inbox_skipped_messages;
SELECT has_column_privilege('sequenced_message', 'skip_reason', 'SELECT');
ROLLBACK TO clean;

-- What was kept expires, also if the row must stay because its position is still ahead.
SELECT dies('plain', 'a', NULL), puts('numbers', 'n2 n3');
SELECT inbox_skip(row_of('plain', 'a'), 'why', true), inbox_skip(row_of('numbers', 'n2'), keep_payload => true),
    inbox_skip(row_of('numbers', 'n3'), 'why');
UPDATE sequenced_message SET state_changed_at = state_changed_at - interval '29 days';
SELECT more FROM inbox_housekeeping();
TABLE kept;
UPDATE sequenced_message SET state_changed_at = state_changed_at - interval '2 days';
SELECT more FROM inbox_housekeeping();
TABLE kept;
ROLLBACK TO clean;

-- A message is no longer invalid once its type is declared, unless something else is wrong with it.
SELECT dies('ends', 'n1', type => 'ends.new'), dies('ends', 'unplaced', type => 'ends.new'),
    inbox_record_failure('ends', 'large', 'l', 'p', type => 'ends.new', "position" => 1, message_key => repeat('x', 1048577)::bytea);
SELECT idempotence_id, invalid FROM inbox_messages ORDER BY id;
SELECT inbox_declare_sequence('ends', ordering => 'position',
    messages => '[{"type": "ends.n"}, {"type": "ends.new"}, {"type": "ends.z", "final": true}]');
SELECT idempotence_id, invalid FROM inbox_messages ORDER BY id;
SELECT inbox_retry(id) FROM inbox_messages WHERE NOT invalid;
SELECT works('ends');
ROLLBACK;
