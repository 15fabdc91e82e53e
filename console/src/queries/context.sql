-- The context with the id $1. If its next position is missing, `gap_end` is the last one of that gap. `ahead` and
-- `skipped` have the first and the last position of each range.
--
-- `version` changes whenever a message arrives, leaves, or begins or ceases to wait.
--
-- Example: EXECUTE q(1);

SELECT s.id, s.sequence_name, s.context_id, s.state, s.created_at, s.retain_until, s.waiting, s.ready, s.failed,
    s.processed, s.waits_for, s.next_position, t.ordering, t.on_failure, s.skipped AS skipped_messages,
    (SELECT i.closed_by_operator FROM sequence_instance i WHERE i.id = s.id),
    (t.ordering <> 'conditions' AND t.required_types = '{}') IS TRUE AS is_stream,
    concat_ws('/', s.id, s.state, s.next_position) AS target,
    concat_ws('/', s.id, encode(sha256(convert_to(ROW(s.next_position, s.processed, s.waits_for, ARRAY(
        SELECT (m.id, m.state IN ('WAITING', 'INCOMING')) FROM sequenced_message m
        WHERE m.sequence_instance_id = s.id AND m.state <> 'SKIPPED' ORDER BY 1))::text, 'UTF8')), 'hex')) AS version,
    ARRAY(SELECT unnest(ARRAY[lower(r), upper(r) - 1]) FROM unnest(s.processed_ahead) AS r) AS ahead,
    ARRAY(SELECT unnest(ARRAY[lower(r), upper(r) - 1]) FROM unnest(s.skipped_positions) AS r) AS skipped,
    nullif(least(lower(s.processed_ahead), (
        SELECT min(m.position) FROM sequenced_message m
        WHERE m.sequence_instance_id = s.id AND m.position >= s.next_position AND NOT m.rejected)),
        s.next_position) - 1 AS gap_end
FROM inbox_sequences s
LEFT JOIN sequence_type t ON t.name = s.sequence_name
WHERE s.id = $1;
