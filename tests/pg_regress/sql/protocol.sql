-- The consumer protocol in one session. tests/isolation/specs/protocol.spec has its races.
\a \t
\set VERBOSITY terse
-- Takes a message, and lets the transaction commit.
CREATE FUNCTION take(consumer text, id text, context text = NULL, type text = NULL, place bigint = NULL, payload bytea = 'p')
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    is_taken boolean := inbox_take(consumer, id, context, payload, type, place);
BEGIN
    PERFORM inbox_done();
    RETURN is_taken;
END $$;
CREATE FUNCTION polled(consumer text, max_messages integer = 100, lease interval = '1 hour') RETURNS text[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(SELECT id || CASE WHEN alone THEN ' alone' ELSE '' END FROM inbox_poll(consumer, max_messages, lease, 2, '0'));
END $$;
-- Polls and takes until nothing is due. Returns what was handled.
CREATE FUNCTION worked(consumer text) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    ids text[] := '{}';
    m   record;
BEGIN
    LOOP
        FOR m IN SELECT * FROM inbox_poll(consumer) LOOP
            IF inbox_take(consumer, m.id, m.context, m.payload, m.type, m.position, m.message_key, m.headers, m.payload_text) THEN
                ids := ids || left(m.id, 8);
                PERFORM inbox_done();
            END IF;
        END LOOP;
        EXIT WHEN NOT FOUND;
    END LOOP;
    RETURN ids;
END $$;
CREATE FUNCTION stored(key text) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT id FROM sequenced_message WHERE idempotence_id = key AND message_type ~ '^pr_');
END $$;
SELECT inbox_declare_sequence('pr_line', ordering => 'arrival'), inbox_declare_sequence('pr_numbers', ordering => 'position'),
    inbox_declare_sequence('pr_steps', messages => '[{"type": "pr_a"}, {"type": "pr_b", "releaseCondition": {"predecessor": "pr_a"}}]'),
    inbox_declare_sequence('pr_typed', messages => '[{"type": "pr_old"}]', ordering => 'arrival');

-- One code path for all orderings.
SELECT take('pr_plain', 'm'), take('pr_plain', 'm'), take('pr_line', 'm', 'k'), take('pr_line', 'm', 'k');
SELECT take('pr_numbers', 'n3', 'k', place => 3), take('pr_numbers', 'n2', 'k', place => 2), take('pr_numbers', 'n1', 'k', place => 1),
    worked('pr_numbers');
SELECT take('pr_steps', 's', 'k', 'pr_b'), take('pr_steps', 's', 'k', 'pr_a'), worked('pr_line'), worked('pr_steps');
SELECT inbox_claim('pr_plain', 'm'), (inbox_receive('pr_line', 'm', 'k')).decision, (inbox_receive('pr_numbers', 'n2', 'k', "position" => 2)).decision;

-- The commit guard: autocommit, a missing inbox_done(), a swallowed error and the wrong connection are errors.
SELECT inbox_take('pr_plain', 'guarded', NULL, 'p');
BEGIN;
SELECT inbox_take('pr_plain', 'guarded', NULL, 'p');
COMMIT;
BEGIN;
SELECT inbox_take('pr_plain', 'guarded', NULL, 'p');
SELECT 1 / 0;
SELECT inbox_done();
COMMIT;
SELECT inbox_done();
-- A savepoint takes the guard of its own message with it, and does not disarm that of the next one.
BEGIN;
SAVEPOINT before_take;
SELECT inbox_take('pr_plain', 'guarded', NULL, 'p');
ROLLBACK TO before_take;
COMMIT;
BEGIN;
SELECT inbox_take('pr_plain', 'guarded', NULL, 'p');
SAVEPOINT before_done;
SELECT inbox_done();
ROLLBACK TO before_done;
SELECT inbox_take('pr_plain', 'guarded too', NULL, 'p');
COMMIT;
-- A savepoint after inbox_take() comes too late.
BEGIN;
SELECT inbox_take('pr_plain', 'guarded', NULL, 'p');
SELECT inbox_record_failure('pr_plain', 'guarded', NULL, 'p', 'e');
ROLLBACK;
SELECT take('pr_plain', 'guarded'), inbox_take('pr_plain', 'guarded', NULL, 'p');

-- Rule 1: a stored row decides. Redeliveries neither use up the backoff nor overwrite it.
SELECT inbox_record_failure('pr_line', 'r1', 'r', 'first', 'broken', backoff => '1 hour'), take('pr_line', 'r1', 'r'),
    inbox_record_failure('pr_line', 'r1', 'r', 'second', 'broken'), inbox_put('pr_line', 'r1', 'r', 'third'), polled('pr_line');
SELECT attempts, encode(payload, 'escape'), next_attempt_at - state_changed_at BETWEEN '59 min' AND '1 hour'
    FROM sequenced_message WHERE idempotence_id = 'r1' AND message_type = 'pr_line';
SELECT take('pr_line', 'r2', 'r'), take('pr_line', 'r3', 'r'), inbox_retry(stored('r1')), polled('pr_line');
SELECT take('pr_line', 'r1', 'another context'), take('pr_line', 'r1'), take('pr_line', 'r2', 'r');
-- Stale copies overtake neither after inbox_force_all() nor after inbox_close().
SELECT inbox_force_all(inbox_sequence('pr_line', 'r')), take('pr_line', 'r3', 'r'), worked('pr_line');
SELECT inbox_put('pr_line', 'c1', 'c', 'p'), inbox_put('pr_line', 'c2', 'c', NULL), polled('pr_line'),
    inbox_close(inbox_sequence('pr_line', 'c')), take('pr_line', 'c2', 'c'), take('pr_line', 'c1', 'c'), take('pr_line', 'c2', 'c');
-- A resend wins if inbox_fail() stored no payload, and always with the older functions.
SELECT inbox_fail('pr_plain', 'bare'), take('pr_plain', 'bare'), inbox_fail('pr_plain', 'full', payload => 'p'), take('pr_plain', 'full'),
    inbox_claim('pr_plain', 'full');

-- Rule 2: only a message that could run now can fail. One that has to wait is stored, and a conflict is not counted.
SELECT inbox_record_failure('pr_numbers', 'w2', 'w', 'p', 'timeout', "position" => 2, max_attempts => 1) FROM generate_series(1, 2);
SELECT inbox_record_failure('pr_numbers', 'w1', 'w', 'p', 'conflict', "position" => 1, max_attempts => 1, backoff => '0', sqlstate => code)
    FROM unnest('{40001,40P01,55P03}'::text[]) AS code;
SELECT idempotence_id, status, attempts FROM inbox_messages WHERE name = 'pr_numbers' ORDER BY 1;
SELECT worked('pr_numbers'), inbox_record_failure('pr_numbers', 'w1', 'w', 'p', 'unknown outcome', "position" => 1),
    inbox_record_failure('pr_plain', 'm', NULL, 'p', 'unknown outcome'), take('pr_plain', 'm');
-- An operator's retry gives a new budget, and the history stays.
SELECT array_agg(inbox_record_failure('pr_plain', 'budget', NULL, 'p', 'down', max_attempts => 2, backoff => '0')) FROM generate_series(1, 3);
SELECT inbox_retry(stored('budget'));
SELECT array_agg(inbox_record_failure('pr_plain', 'budget', NULL, 'p', 'down', max_attempts => 2, backoff => '0')) FROM generate_series(1, 3);
SELECT attempts, jsonb_array_length(errors) FROM sequenced_message WHERE idempotence_id = 'budget';
SELECT failures, bool_and(delay BETWEEN shortest AND least(shortest * 1.25, '1 hour')), count(DISTINCT delay) > 1
    FROM (VALUES (0, interval '10 s'), (3, '80 s'), (500, '1 hour')) AS v (failures, shortest), generate_series(1, 20) AS n,
    _inbox_backoff(failures, 1000 + n, '10 s') AS delay GROUP BY 1 ORDER BY 1;

-- Rule 3: an invalid message raises an error and becomes one dead letter. Only the one without an id blocks its arrival context.
SELECT (error_of(format('SELECT take(%L, %L, %L, %L, %L)', consumer, id, context, type, place))).state,
    inbox_record_failure(consumer, id, context, 'p', 'e', type, place), take(consumer, id, context, type, place),
    inbox_record_failure(consumer, id, context, 'p', 'e', type, place)
    FROM (VALUES ('pr_plain', NULL, NULL, NULL, NULL), ('pr_line', '', 'i', NULL, NULL), ('pr_line', repeat('x', 9000), 'i', NULL, NULL),
        ('pr_line', 'long context', repeat('x', 9000), NULL, NULL), ('pr_steps', 'empty context', '', 'pr_a', NULL),
        ('pr_steps', 'long type', 'i', repeat('x', 9000), NULL), ('pr_numbers', 'zero', 'i', NULL, 0), ('pr_numbers', 'none', 'i', NULL, NULL),
        ('pr_numbers', 'n1', 'same id', NULL, 1), ('pr_steps', 'unknown', 'i', 'pr_x', NULL), ('pr_typed', 'unknown', 'i', 'pr_x', NULL)
    ) AS v (consumer, id, context, type, place);
SELECT inbox_record_failure('pr_plain', NULL, NULL, 'another payload', 'e'),
    inbox_record_failure('pr_plain', 'large', NULL, 'p', 'e', message_key => repeat('x', 2000000)::bytea);
SELECT name, left(idempotence_id, 8), status, left(last_error, 60) FROM inbox_messages WHERE invalid AND name ~ '^pr_' ORDER BY id;
SELECT take('pr_line', 'valid', 'i'), take('pr_numbers', 'valid', 'i', place => 1);
-- If an operator insists, the handler gets it.
SELECT array_agg(id ORDER BY id) AS invalid FROM inbox_messages WHERE invalid AND name ~ '^pr_' \gset
SELECT bool_and(inbox_force(id)) FROM unnest(:'invalid'::bigint[]) AS id;
SELECT consumer, worked(consumer) FROM unnest('{pr_plain,pr_line,pr_numbers,pr_steps,pr_typed}'::text[]) AS consumer;
-- An undeclared type keeps its place.
SELECT inbox_record_failure('pr_typed', 't1', 't', 'p', 'e', 'pr_new'), take('pr_typed', 't2', 't', 'pr_old'), inbox_retry(stored('t1'));
SELECT inbox_declare_sequence('pr_typed', messages => '[{"type": "pr_old"}, {"type": "pr_new"}]', ordering => 'arrival');
SELECT inbox_retry(stored('t1')), worked('pr_typed');
-- Two messages with one id are told apart at every isolation level.
SELECT inbox_declare_sequence('pr_ends', messages => '[{"type": "pr_e", "final": true}]', ordering => 'position'), take('pr_ends', '1', 'k', 'pr_e', 1);
BEGIN ISOLATION LEVEL SERIALIZABLE;
SELECT inbox_record_failure('pr_ends', '1', 'other', 'p', 'e', 'pr_e', 1);
COMMIT;
-- A wrong configuration is no dead letter.
SELECT inbox_record_failure('pr_plain', 'x', 'context', 'p', 'e');

-- Rule 4: the key is consumer and id, with or without a context, and the type is a label.
SELECT take('pr_line', 'k1', 'k', 'pr_a'), take('pr_line', 'k1', 'k', 'other'), take('pr_line', 'k1'), take('pr_line', 'k2'),
    take('pr_line', 'k2', 'k'), inbox_put('pr_line', 'k2', 'k', 'p'), take('pr_numbers', 'k1', 'key', 'pr_a', 1);
-- No change of the declaration makes an id new.
CREATE FUNCTION new_ids(last integer, context text = 'k') RETURNS integer[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(SELECT n FROM generate_series(1, last) AS n WHERE take('pr_moved', n::text, context, 'pr_t'));
END $$;
SET client_min_messages = warning;
SELECT new_ids(1, NULL);
SELECT inbox_declare_sequence('pr_moved', ordering => 'arrival'), new_ids(2);
SELECT inbox_declare_sequence('pr_moved', messages => '[{"type": "pr_t"}]', ordering => 'arrival'), new_ids(3);
SELECT inbox_declare_sequence('pr_moved', ordering => 'arrival'), new_ids(4);
SELECT inbox_drop_sequence('pr_moved'), new_ids(5, NULL);
SELECT inbox_declare_sequence('pr_moved', messages => '[{"type": "pr_t"}]'), new_ids(6);
SELECT inbox_record_failure('pr_late', '1', NULL, 'p', 'e', 'pr_l', backoff => '0'), inbox_declare_sequence('pr_late', messages => '[{"type": "pr_l"}]'),
    take('pr_late', '1', 'k', 'pr_l'), worked('pr_late'), take('pr_late', '1', 'k', 'pr_l');

-- Rule 5: after an expired lease, a message is delivered alone, and only then does a crash count. "killer" crashes each time.
SELECT inbox_put('pr_crash', 'innocent', NULL, 'p'), inbox_put('pr_crash', 'killer', NULL, 'p'), polled('pr_crash', lease => '0');
SELECT polled('pr_crash', lease => '0'), take('pr_crash', 'innocent');
SELECT polled('pr_crash', lease => '0') FROM generate_series(1, 4);
SELECT idempotence_id, status, attempts, last_error FROM inbox_messages WHERE name = 'pr_crash';
-- A context is leased as a whole, and released when its first message fails.
SELECT bool_and(inbox_put('pr_line', id, left(id, 1), 'p')) FROM unnest('{x1,y1,x2,y2,x3}'::text[]) AS id;
SELECT polled('pr_line', 4), polled('pr_line'), take('pr_line', 'y1', 'y'), polled('pr_line'), take('pr_line', 'y2', 'y');
SELECT inbox_record_failure('pr_line', 'x1', 'x', 'p', 'e', backoff => '0'), take('pr_line', 'x2', 'x'), polled('pr_line', 1),
    take('pr_line', 'x1', 'x'), polled('pr_line');
SELECT inbox_force(stored('x3')), worked('pr_line');
-- Skipping a successor leaves the lease alone.
SELECT inbox_put('pr_line', 'z1', 'z', 'p'), inbox_put('pr_line', 'z2', 'z', 'p'), polled('pr_line'), inbox_skip(stored('z2')), polled('pr_line'),
    take('pr_line', 'z1', 'z');
-- A lease is written into both ends of a run. It covers the messages between them, even if the last one is skipped, and no later ones.
SELECT bool_and(inbox_put('pr_line', 'run' || n, 'run', 'p')) FROM generate_series(1, 6) AS n;
SELECT polled('pr_line', 5);
SELECT v.idempotence_id, m.leased_until IS NOT NULL AS is_written, v.leased_until IS NOT NULL AS is_leased
FROM inbox_messages v JOIN sequenced_message m USING (id) WHERE v.context_id = 'run' ORDER BY id;
SELECT take('pr_line', 'run1', 'run'), polled('pr_line'), inbox_skip(stored('run5')), take('pr_line', 'run2', 'run'), polled('pr_line'),
    take('pr_line', 'run3', 'run'), polled('pr_line'), take('pr_line', 'run4', 'run'), worked('pr_line');
-- The context is released when an older message gets ahead.
SELECT bool_and(inbox_put('pr_steps', id, 'ahead', 'p', 'pr_' || left(id, 1))) FROM unnest('{b1,a1,a2}'::text[]) AS id;
SELECT polled('pr_steps'), take('pr_steps', 'a1', 'ahead', 'pr_a'), take('pr_steps', 'a2', 'ahead', 'pr_a'), polled('pr_steps', 1),
    take('pr_steps', 'b1', 'ahead', 'pr_b'), worked('pr_steps');
-- Until then, its leased messages go to no second poller.
SELECT bool_and(inbox_put('pr_steps', id, 'twice', 'p', 'pr_' || left(id, 1))) FROM unnest('{b3,a3,a4}'::text[]) AS id;
SELECT polled('pr_steps'), take('pr_steps', 'a3', 'twice', 'pr_a'), worked('pr_steps'), take('pr_steps', 'a4', 'twice', 'pr_a');

-- Rule 6: a retry that is due comes before messages that became ready later.
SELECT inbox_put('pr_line', 'f1', 'f1', 'p'), inbox_record_failure('pr_line', 'f2', 'f2', 'p', 'e', backoff => '0'),
    inbox_put('pr_line', 'f3', 'f3', 'p'), inbox_put('pr_line', 'f4', 'f4', 'p'), inbox_put('pr_line', 'f5', 'f4', 'p');
SELECT polled('pr_line', 1, '0'), polled('pr_line'), polled('pr_line', 1);
SELECT id FROM inbox_poll('pr_line', contexts => '{f1,f4}', max_per_context => 1);
-- The oldest contexts come with their successors, and others fill the rest. No message comes twice, however short the lease.
SELECT inbox_declare_sequence('pr_runs', ordering => 'arrival');
SELECT bool_and(inbox_put('pr_runs', id, left(id, 1), 'p')) FROM unnest('{a1,b1,c1,d1,e1,f1,g1,h1,i1,a2,a3,b2,f2}'::text[]) AS id;
SELECT polled('pr_runs', 10, '0');

-- Rule 7: bytes, text, an empty payload and a tombstone stay what they are.
SELECT inbox_put('pr_bytes', 'bytes', NULL, '\x00ff', 'label', message_key => '\x00', headers => '{"a": 1}'),
    inbox_put('pr_bytes', 'text', payload_text => 'C:\x41'), inbox_put('pr_bytes', 'empty', NULL, ''),
    inbox_put('pr_bytes', 'tombstone', payload_text => NULL), inbox_put('pr_bytes', 'latin1', NULL, '\xe9');
SELECT id, type, payload, quote_nullable(payload_text), message_key, headers FROM inbox_poll('pr_bytes');
SELECT inbox_record_failure('pr_bytes', 'tombstone', NULL, 'other', 'e', backoff => '1 hour'), take('pr_bytes', 'tombstone');
SELECT payload IS NULL FROM sequenced_message WHERE idempotence_id = 'tombstone';
SELECT inbox_put('pr_bytes', 'omitted');
SELECT inbox_take('pr_bytes', gen_random_uuid());
SELECT inbox_record_failure('pr_bytes', 'omitted', error => 'e');
SELECT inbox_put('pr_bytes', 'both', NULL, 'a', payload_text => 'b');

-- Rule 8: a message from inbox_put() is ready or waiting, and runs once, whichever function gets it.
SELECT inbox_put('pr_put', 'p1', NULL, 'p'), inbox_put('pr_put', 'p1', NULL, 'p'), inbox_put('pr_put', 'p2', NULL, 'p'),
    inbox_put('pr_steps', 'p3', 'put', 'p', 'pr_b');
SELECT idempotence_id, state, status FROM inbox_messages WHERE name IN ('pr_put', 'pr_steps') ORDER BY id;
SELECT inbox_claim('pr_put', 'p1'), inbox_release('pr_put', 'p1'), polled('pr_put'), take('pr_put', 'p1');
SELECT idempotence_id FROM inbox_next(consumers => '{pr_put}');
SELECT take('pr_put', 'p2'), inbox_put('pr_put', 'p1', NULL, 'p'), inbox_put('pr_put', 'p2', NULL, 'p');

SELECT * FROM inbox_check();
DELETE FROM sequenced_message WHERE message_type ~ '^pr_';
