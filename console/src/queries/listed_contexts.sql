-- What a list shows of the contexts with the ids $1, in their order. The `cause` is what a context waits for, except
-- for messages that wait themselves.
--
-- Example: EXECUTE q('{3, 1}');

SELECT s.id, s.sequence_name, s.context_id, s.waiting, s.ready, s.failed, s.oldest_waiting_at,
    ARRAY(
        SELECT w.type FROM unnest(s.waits_for) AS w (type)
        WHERE NOT EXISTS (
            SELECT FROM inbox_messages m
            WHERE m.sequence_instance_id = s.id AND m.status = 'waiting' AND m.message_type = w.type)) AS cause
FROM unnest($1::bigint[]) WITH ORDINALITY AS l (id, place)
JOIN inbox_sequences s USING (id)
ORDER BY l.place;
