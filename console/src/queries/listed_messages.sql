-- What a list shows of the stored messages with the ids $1, in their order.
--
-- Follows: shared/unprocessed.sql shared/messages.sql shared/ordering.sql
-- Example: EXECUTE q('{4, 2}');

SELECT m.id, m.name, m.sharer, m.bare_type AS message_type, m.idempotence_id,
    left(nullif(m.type, m.bare_type), 500) AS label,
    m.sequence_instance_id, left(m.context_id, 1024) AS context_id,
    -- With arrival ordering, its position means nothing to a person.
    (SELECT m.position FROM sequence_instance i WHERE i.id = m.sequence_instance_id AND i.next_position IS NOT NULL)
        AS position,
    m.shown_status AS status,
    CASE WHEN m.status IN ('retry', 'overdue') THEN m.next_attempt_at ELSE m.state_changed_at END AS time,
    m.attempts, m.last_error AS error, m.waits_for, m.leased_until,
    (SELECT jsonb_object_agg(w.cause, r.idempotence_id) FROM unnest(m.waits_for) AS w (cause)
     JOIN sequenced_message r ON r.id = substring(w.cause FROM '^message ([0-9]{1,18})$')::bigint
     WHERE (r.sequence_instance_id = m.sequence_instance_id) IS TRUE) AS awaited_ids,
    ARRAY(SELECT split_part(p.type, ' (sent to ', 1) FROM unnest(m.claimed_predecessors) AS p (type))
        AS claimed_predecessors,
    m.lease_expired_at, m.invalid, m.stays_rejected, m.is_poison, m.lacks_id, m.lacks_payload, m.target, m.paused,
    m.skipped_by, m.skip_reason, m.payload_size IS NOT NULL AS has_payload,
    (SELECT regexp_replace(t.release_condition::text, $re$ \(sent to ([^"\\]|\\.)*"$re$, '"', 'g')::jsonb
     FROM sequence_message_type t WHERE t.message_type = m.message_type) AS condition,
    -- The id with which it has arrived, if it is stored under a substitute.
    (SELECT left(nullif(nullif(r.invalid ->> 'id', r.idempotence_id), ''), 1024) FROM sequenced_message r
     WHERE r.id = m.id) AS given_id
FROM explained_message m
WHERE m.id = ANY ($1)
ORDER BY array_position($1, m.id);
