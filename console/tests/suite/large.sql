-- 100,000 contexts. 50,000 of them have a dead letter, and a message that waits for it. The ring has claims too.

SELECT inbox_declare_sequence('order', '30 days', '[
    {"type": "order.placed"}, {"type": "order.paid", "releaseCondition": {"predecessor": "order.placed"}}]');
INSERT INTO sequence_instance (name, context_id, retain_until)
SELECT 'order', 'order-' || number, now() + interval '30 days' FROM generate_series(1, 100000) AS number;
INSERT INTO sequential_inbox_idempotence (message_type, idempotence_id, sequence_instance_id, processed_at)
SELECT CASE WHEN id > 100000 THEN 'order.placed' ELSE 'order.paid' END, id::text, id, CASE WHEN id > 100000 THEN now() END
FROM sequence_instance;
INSERT INTO sequenced_message (message_type, idempotence_id, sequence_instance_id, state, attempts, last_error, payload)
SELECT message.type, i.id::text, i.id, message.state, 1, message.error, decode(repeat('00', 1000), 'hex')
FROM sequence_instance i CROSS JOIN LATERAL (VALUES
    ('order.placed', 'FAILED', format('customer %s has no address', i.id)), ('order.paid', 'WAITING', NULL)
) AS message (type, state, error)
WHERE i.id <= 100000;
INSERT INTO inbox_claim_0 (consumer, message_id) SELECT 'billing', number FROM generate_series(1, 30000) AS number;
ANALYZE;
SELECT pg_stat_force_next_flush();
