-- The messages of a filter that an action can change, each with what it lacks.
--
-- $9   the statuses that the action accepts
-- $10  a Unix time, or ''. Messages that have changed after it are left out
-- $11  whether this is a trial, which leaves out poison messages
--
-- Follows: shared/messages.sql shared/filter.sql
-- Example: EXECUTE q('', '', 'billing', '', 'card refused', 0, '', false, '{dead}', '', false);

SELECT m.target, m.lacks_id, m.lacks_payload
FROM matching_message m
WHERE m.shown_status = ANY ($9)
  AND (extract(epoch FROM m.state_changed_at) <= nullif($10, '')::numeric) IS NOT FALSE
  AND NOT ($11 AND m.is_poison)
ORDER BY m.id;
