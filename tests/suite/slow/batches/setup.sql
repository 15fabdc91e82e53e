-- The consumers of the batch test, and a description of an inbox without ids and exact times.

SELECT inbox_declare_sequence('arrival', ordering => 'arrival');
SELECT inbox_declare_sequence('typed_arrival', messages => '[{"type": "t1"}, {"type": "t2"}]', ordering => 'arrival', on_failure => 'skip');
SELECT inbox_declare_sequence('stream', ordering => 'position');
SELECT inbox_declare_sequence('long_stream', '90 days', '[{"type": "l1"}, {"type": "l2"}]', 'position', on_failure => 'skip');
SELECT inbox_declare_sequence('anywhere', messages => '[{"type": "anywhere", "startAnywhere": true}]', ordering => 'position');
SELECT inbox_declare_sequence('recorded', ordering => 'position', recording_until => 'infinity');
SELECT inbox_declare_sequence('ending', messages => '[{"type": "e1"}, {"type": "e2", "final": true}]', ordering => 'position');
SELECT inbox_declare_sequence('conditions', messages => '[
    {"type": "c1"},
    {"type": "c2", "releaseCondition": {"predecessor": "c1"}, "optional": true},
    {"type": "c3", "releaseCondition": {"or": [{"predecessor": "c1"}, {"predecessor": "c2"}]}, "optional": true},
    {"type": "c4", "releaseCondition": {"and": [{"predecessor": "c2"}, {"predecessor": "c3"}]}}]');
SELECT inbox_declare_sequence('keep_order', messages => '[
    {"type": "k1"}, {"type": "k2", "releaseCondition": {"predecessor": "k1"}, "keepOrder": true}]');

CREATE SCHEMA test;

-- Makes the current table of the ring full, or a week older.
CREATE FUNCTION test.prepare_housekeeping(packs boolean) RETURNS void
LANGUAGE sql AS $$
    SELECT inbox_claim('other', gen_random_uuid());
    UPDATE inbox_setting SET value = CASE WHEN packs THEN '0' ELSE '1GB' END WHERE name = 'claim_table_size';
    UPDATE inbox_claim_ring SET sealed_at = sealed_at - interval '7 days', oldest_sealed_at = oldest_sealed_at - interval '7 days'
    WHERE NOT packs;
$$;

-- Replaces ids with what they stand for, and times with their distance in days.
CREATE FUNCTION test.describe(given jsonb) RETURNS text
LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT string_agg(key || '=' || CASE
            WHEN key = 'sequence_instance_id' THEN
                coalesce((SELECT name || '/' || context_id FROM sequence_instance WHERE id = value::bigint), 'unknown')
            WHEN key = 'message_id' THEN coalesce((SELECT idempotence_id FROM sequenced_message WHERE id = value::bigint), 'unknown')
            WHEN value LIKE '____-__-__T%' THEN round(extract(epoch FROM value::timestamptz - now()) / 86400) || 'd'
            ELSE value END, ' ')
        FROM jsonb_each_text(given - 'id' - 'arrival_id' - 'errors'));
END $$;

CREATE VIEW test.state (fact) AS
SELECT 'instance ' || test.describe(to_jsonb(i)) FROM sequence_instance i
UNION ALL SELECT 'message ' || test.describe(to_jsonb(m)) FROM sequenced_message m
UNION ALL SELECT 'claim ' || test.describe(to_jsonb(c)) FROM inbox_claims c
UNION ALL SELECT 'claim of an instance ' || test.describe(to_jsonb(c)) FROM sequential_inbox_idempotence c
UNION ALL SELECT 'order ' || string_agg(m.idempotence_id, ' ' ORDER BY m.position, m.created_at, m.id)
    FROM sequenced_message m WHERE m.sequence_instance_id IS NOT NULL GROUP BY m.sequence_instance_id
UNION ALL SELECT 'needs inbox_done()' FROM pg_cursors WHERE is_holdable;

-- A batch may leave it to the next poll to give a stored message its place. This does so, and rolls that back.
CREATE FUNCTION test.settled_state(OUT facts text[])
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM _inbox_settle_some(s, _inbox_due_types(ARRAY[s.name]), NULL, 10000) FROM sequence_type s
    WHERE s.name IN (SELECT name FROM sequence_instance);
    facts := ARRAY(SELECT format('%s x %s', count(*), fact) FROM test.state GROUP BY fact);
    RAISE SQLSTATE 'UNDO0';
EXCEPTION
    WHEN SQLSTATE 'UNDO0' THEN NULL;
END $$;

CREATE FUNCTION test.outcome(results text[]) RETURNS SETOF text
LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY
        SELECT format('result %s %s', n, CASE WHEN r LIKE '{%' THEN test.describe(r::jsonb) ELSE r END)
        FROM unnest(results) WITH ORDINALITY AS given (r, n);
    RETURN QUERY SELECT unnest(test.settled_state());
END $$;
