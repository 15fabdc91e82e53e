-- Retention (G8, G9). These tests do not wait: they move all stored times into the past.
\a \t
UPDATE inbox_setting SET value = '30 days' WHERE name = 'dead_letter_retention';
CREATE PROCEDURE let_time_pass(duration interval) LANGUAGE plpgsql AS $$
DECLARE
    stored record;
BEGIN
    FOR stored IN
        SELECT c.oid::regclass AS name, string_agg(format('%I = %1$I - %L::interval', a.attname, duration), ', ') AS changes
        FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid
        WHERE c.relkind = 'r' AND c.relnamespace = 'public'::regnamespace AND a.atttypid = 'timestamptz'::regtype AND NOT a.attisdropped
        GROUP BY c.oid
    LOOP
        EXECUTE format('UPDATE %s SET %s', stored.name, stored.changes);
    END LOOP;
END $$;

-- A plain consumer claims a message each day, for 60 days. Shows how many days the claims were kept. They must be kept for
-- 14 days, also if housekeeping is rare, or if the state of the ring gets lost on day 30.
CREATE PROCEDURE claim_daily(pause integer, loses_ring boolean) LANGUAGE plpgsql AS $$
DECLARE
    consumer text := format('pause %s, %s', pause, loses_ring);
    kept     integer[] := '{}';
BEGIN
    FOR day IN 1..60 LOOP
        PERFORM inbox_claim(consumer, day::text);
        COMMIT;
        IF loses_ring AND day = 30 THEN
            UPDATE inbox_claim_ring SET generation = 0, sealed_at = '-infinity', oldest_sealed_at = '-infinity';
        END IF;
        CALL let_time_pass('1 day');
        COMMIT;
        IF day % pause = 0 THEN
            PERFORM inbox_housekeeping();
        END IF;
        kept := kept || ARRAY(
            SELECT day - id + 1 FROM generate_series(cardinality(kept) + 1, day) AS id
            WHERE NOT EXISTS (SELECT FROM inbox_claims WHERE id1 = consumer AND id2 = id::text));
    END LOOP;
    RAISE NOTICE 'kept for % to % days', (SELECT min(days) FROM unnest(kept) AS days), (SELECT max(days) FROM unnest(kept) AS days);
END $$;
CALL claim_daily(1, false);
CALL claim_daily(5, false);
CALL claim_daily(13, false);
CALL claim_daily(1, true);

-- Sequence instances in each state.
SELECT inbox_declare_sequence('kept', '1 day', '[{"type": "k1"}, {"type": "k2", "releaseCondition": {"predecessor": "k1"}}]', expiry_grace => '2 hours');
SELECT type, context, decision FROM (VALUES ('k1', 'complete'), ('k2', 'complete'), ('k1', 'incomplete'), ('k2', 'waiting'), ('k2', 'ready'), ('k1', 'ready'))
    AS m (type, context), inbox_receive(type, context, context, 'payload');
SELECT inbox_fail('k1', 'failed', inbox_sequence('kept', 'failed')), inbox_fail('keeper', 'dead'),
    inbox_fail('keeper', 'later', retry_after => '1 year', payload => 'payload');
CREATE TEMP TABLE history (hours integer, context text, state text, UNIQUE (context, state));
CREATE PROCEDURE note_changes(after integer) LANGUAGE sql AS $$
    INSERT INTO history SELECT after, context_id, state FROM sequence_instance WHERE name = 'kept'
    UNION ALL SELECT after, idempotence_id, state FROM sequenced_message WHERE message_type = 'keeper'
    ON CONFLICT DO NOTHING;
    INSERT INTO history SELECT DISTINCT after, context, 'removed' FROM history WHERE context NOT IN (
        SELECT context_id FROM sequence_instance UNION ALL SELECT idempotence_id FROM sequenced_message)
    ON CONFLICT DO NOTHING;
$$;
DO $$
BEGIN
    CALL note_changes(0);
    FOR hour IN 1..800 LOOP
        IF hour <= 30 OR hour % 10 = 0 THEN
            CALL let_time_pass(CASE WHEN hour <= 30 THEN interval '1 hour' ELSE '10 hours' END);
            PERFORM inbox_housekeeping();
            CALL note_changes(hour);
        END IF;
    END LOOP;
END $$;
-- The retention is 1 day, the grace of open instances 2 hours, and dead letters are kept for 30 days.
SELECT context, string_agg(format('%s after %s h', state, hours), ', ' ORDER BY hours) FROM history GROUP BY context ORDER BY context;

-- The turn of a message that is READY has come, even if its instance has expired.
SELECT drain(id) FROM sequence_instance WHERE name = 'kept' AND context_id = 'ready';

-- An expired message can be sent again. A new claim keeps the instance.
SELECT decision, sequence_instance_id AS instance FROM inbox_receive('k2', 'm', 'expired', 'payload') \gset
CALL let_time_pass('27 hours');
SELECT closed, expired, removed FROM inbox_housekeeping();
SELECT type, decision FROM unnest('{k2,k1,k2}'::text[]) AS type, inbox_receive(type, 'm', 'expired');
CALL let_time_pass('23 hours');
SELECT removed FROM inbox_housekeeping();
CALL let_time_pass('2 hours');
SELECT removed FROM inbox_housekeeping();

-- A message that is READY stays until a consumer fetches it.
SELECT message_id, sequence_instance_id AS instance FROM inbox_receive('k2', 'm', 'forced', 'payload') \gset
SELECT inbox_close(:instance), inbox_force(:message_id);
CALL let_time_pass('1 year');
SELECT removed, drain(:instance) FROM inbox_housekeeping();
CALL let_time_pass('1 year');
SELECT removed FROM inbox_housekeeping();

-- A complete instance is used again after its retention. The message that opens it can wait for a whole one.
SELECT type, decision FROM unnest('{k1,k2}'::text[]) AS type, inbox_receive(type, 'again', 'again');
CALL let_time_pass('25 hours');
SELECT inbox_declare_sequence('kept', '1 day', messages || '[{"type": "k3", "releaseCondition": {"predecessor": "k4"}}, {"type": "k4"}]')
FROM sequence_type WHERE name = 'kept';
SELECT decision FROM inbox_receive('k3', 'again', 'again', 'payload');
SELECT expired FROM inbox_housekeeping();
SELECT decision, drain(sequence_instance_id) FROM inbox_receive('k4', 'again', 'again');
DELETE FROM sequence_instance WHERE context_id = 'again';

-- The server's clock is set back by an hour. This does not hide messages that are READY.
SELECT type, decision FROM unnest('{k2,k1}'::text[]) AS type, inbox_receive(type, 'clock', 'clock', 'payload');
CALL let_time_pass('-1 hour');
SELECT idempotence_id FROM inbox_next(consumers => '{kept}');
DELETE FROM sequence_instance WHERE context_id = 'clock';

-- One call does a limited amount of work. An instance can be complete since its sequence was declared again.
SELECT decision, count(*) FROM generate_series(1, 5) AS n, inbox_receive('k1', n::text, n::text) GROUP BY decision;
SELECT inbox_declare_sequence('kept', '1 day', '[{"type": "k1"}]', expiry_grace => '0');
CALL let_time_pass('25 hours');
SELECT h.* FROM generate_series(1, 3) AS n, inbox_housekeeping(2 + 0 * n) AS h (closed, expired, removed, rotated, more);

SELECT * FROM inbox_check();
