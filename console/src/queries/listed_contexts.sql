-- What a list shows of the contexts with the ids $1, in their order. The `cause` is what a context waits for, except
-- for messages that wait themselves. `conditions` are those of its waiting messages.
--
-- Example: EXECUTE q('{3, 1}');

SELECT s.id, s.sequence_name, s.context_id, s.waiting, s.ready, s.failed, s.oldest_waiting_at,
    ARRAY(
        SELECT w.type FROM unnest(s.waits_for) AS w (type)
        WHERE NOT EXISTS (
            SELECT FROM inbox_messages m
            WHERE m.sequence_instance_id = s.id AND m.status = 'waiting' AND m.type = w.type)) AS cause,
    (SELECT jsonb_object_agg(w.cause, r.idempotence_id) FROM unnest(s.waits_for) AS w (cause)
     JOIN sequenced_message r ON r.id = substring(w.cause FROM '^message ([0-9]{1,18})$')::bigint
     WHERE (r.sequence_instance_id = s.id) IS TRUE) AS awaited_ids,
    ARRAY(
        SELECT regexp_replace(t.release_condition::text, $re$ \(sent to ([^"\\]|\\.)*"$re$, '"', 'g')::jsonb
        FROM sequence_message_type t
        WHERE t.release_condition IS NOT NULL AND t.message_type = ANY (ARRAY(
            SELECT DISTINCT r.message_type FROM sequenced_message r
            WHERE r.sequence_instance_id = s.id AND r.state = 'WAITING'))
        ORDER BY t.message_type) AS conditions
FROM unnest($1::bigint[]) WITH ORDINALITY AS l (id, place)
JOIN inbox_sequences s USING (id)
ORDER BY l.place;
