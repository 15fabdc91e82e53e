-- What filled::fill() stores, in the tables of 0.1.0 and 0.2.0. The functions of these versions need their own library.
INSERT INTO inbox_claim_ring (current_table, current_since, sealed_at_0, sealed_at_1, rotations)
    VALUES (2, now(), now() - interval '7 days', now(), 2);
INSERT INTO inbox_claim_0 (consumer, message_id) VALUES ('billing', 'first');
INSERT INTO inbox_claim_1 (consumer, message_id, attributes) VALUES ('billing', 'second', '{"trace": 1.50, "é": "🙈"}');
INSERT INTO inbox_claim_2 (consumer, message_id) VALUES ('billing', 'third'), ('billing', 'processed'), ('billing', 'resolved');
INSERT INTO sequence_type (name, retention, ordering, on_failure, recording_until, expiry_grace, version) VALUES
    ('orders', '14 days', 'conditions', 'block', '2020-01-01', '0', 1),
    ('steps', '1 mon 2 days', 'position', 'skip', NULL, '1 day', 2);
INSERT INTO sequence_message_type (sequence_name, ordinal, message_type, release_condition, predecessors, optional) VALUES
    ('orders', 1, 'placed', NULL, '{}', false),
    ('orders', 2, 'noted', NULL, '{}', true),
    ('orders', 3, 'paid', '{"predecessor": "placed"}', '{placed}', false),
    ('steps', 1, 'step', NULL, '{}', false);
INSERT INTO sequence_instance (name, context_id, state, retain_until)
    SELECT 'orders', context, CASE context WHEN 'done' THEN 'CLOSED' ELSE 'OPEN' END, now() + interval '14 days'
    FROM unnest('{done,waiting,ready,skipped,forced,failed,claimed}'::text[]) AS context;
INSERT INTO sequence_instance (name, context_id, retain_until, next_position) VALUES ('steps', 'steps', now() + interval '1 mon 2 days', 2);
INSERT INTO sequenced_message (message_type, idempotence_id, sequence_instance_id, position, state, attempts, last_error, next_attempt_at, forced) VALUES
    ('billing', 'dead', NULL, NULL, 'FAILED', 1, 'broken', NULL, false),
    ('billing', 'later', NULL, NULL, 'FAILED', 1, 'busy', now() + interval '1 hour', false),
    ('billing', 'processed', NULL, NULL, 'PROCESSED', 1, 'busy', NULL, false),
    ('billing', 'resolved', NULL, NULL, 'FAILED', 1, 'busy', NULL, false),
    ('placed', 'done', 1, NULL, 'PROCESSED', 0, NULL, NULL, false),
    ('paid', 'done', 1, NULL, 'PROCESSED', 0, NULL, NULL, false),
    ('paid', 'waiting', 2, NULL, 'WAITING', 0, NULL, NULL, false),
    ('placed', 'ready', 3, NULL, 'PROCESSED', 0, NULL, NULL, false),
    ('paid', 'ready', 3, NULL, 'READY', 0, NULL, NULL, false),
    ('paid', 'skipped', 4, NULL, 'SKIPPED', 0, NULL, NULL, false),
    ('paid', 'forced', 5, NULL, 'READY', 0, NULL, NULL, true),
    ('noted', 'failed', 6, NULL, 'FAILED', 1, 'broken', NULL, false),
    ('step', 'step 1', 8, 1, 'PROCESSED', 0, NULL, NULL, false),
    ('step', 'step 3', 8, 3, 'WAITING', 0, NULL, NULL, false),
    ('step', 'step 4', 8, 4, 'PROCESSED', 0, NULL, NULL, false);
INSERT INTO sequential_inbox_idempotence (message_type, idempotence_id, sequence_instance_id)
    SELECT message_type, idempotence_id, sequence_instance_id FROM sequenced_message WHERE sequence_instance_id IS NOT NULL AND state <> 'FAILED'
    UNION ALL VALUES ('other', 'claimed', 7);
INSERT INTO buffered_message (message_id, payload, message_key, headers)
    SELECT id, CASE idempotence_id WHEN 'later' THEN '\x00ff' ELSE convert_to(idempotence_id, 'UTF8') END,
        CASE idempotence_id WHEN 'later' THEN '\x01'::bytea END, CASE idempotence_id WHEN 'later' THEN '{"a": []}'::jsonb END
    FROM sequenced_message WHERE state IN ('WAITING', 'READY', 'FAILED');
