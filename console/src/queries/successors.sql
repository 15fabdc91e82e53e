-- The first messages that wait for the message $1. `waits_for` is too slow for all of a long queue.
--
-- Example: EXECUTE q(2);

SELECT w.message_type, w.idempotence_id
FROM inbox_messages m
CROSS JOIN LATERAL (
    SELECT * FROM inbox_messages o
    WHERE o.sequence_instance_id = m.sequence_instance_id AND o.status = 'waiting'
    ORDER BY o.position, o.created_at LIMIT 1000) AS w
WHERE m.id = $1 AND w.waits_for && ARRAY[m.message_type, format('position %s', m.position), format('message %s', m.id)]
ORDER BY w.position, w.created_at LIMIT 10;
