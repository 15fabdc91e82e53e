-- What a list shows of the stored messages with the ids $1, in their order.
--
-- Follows: shared/messages.sql shared/ordering.sql
-- Example: EXECUTE q('{4, 2}');

SELECT m.id, m.message_type, m.idempotence_id, left(nullif(m.type, m.message_type), 500) AS label,
    m.sequence_instance_id, left(m.context_id, 1024) AS context_id,
    -- With arrival ordering, its position means nothing to a person.
    (SELECT m.position FROM sequence_instance i WHERE i.id = m.sequence_instance_id AND i.next_position IS NOT NULL)
        AS position,
    m.shown_status AS status,
    CASE WHEN m.status IN ('retry', 'overdue') THEN m.next_attempt_at ELSE m.state_changed_at END AS time,
    m.attempts, left(m.last_error, 500) AS error, m.waits_for, m.claimed_predecessors, m.leased_until,
    m.lease_expired_at, m.invalid, m.stays_rejected, m.is_poison, m.lacks_id, m.lacks_payload, m.target
FROM explained_message m
WHERE m.id = ANY ($1)
ORDER BY array_position($1, m.id);
