-- Finds stored state that contradicts itself.

-- Returns what looks like a contradiction. It may be none, because the functions that are called here see messages that are
-- processed in the meantime.
CREATE OR REPLACE FUNCTION @extschema@._inbox_suspects()
RETURNS TABLE (problem text, message_type text, idempotence_id text, sequence_instance_id bigint)
LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    has_runs boolean := EXISTS (SELECT FROM @extschema@.inbox_claim_run);
BEGIN
    RETURN QUERY
        SELECT p.problem, m.message_type, m.idempotence_id, m.sequence_instance_id
        FROM @extschema@.sequenced_message m
        LEFT JOIN @extschema@.sequence_instance i ON i.id = m.sequence_instance_id
        LEFT JOIN LATERAL (
            SELECT * FROM @extschema@.inbox_claims c
            WHERE c.id1 = m.message_type AND c.id2 = m.idempotence_id
              AND c.kind = CASE WHEN m.sequence_instance_id IS NULL THEN 'consumer' ELSE 'sequence' END
            OFFSET 0) AS c ON true     -- so that Postgres looks up each message, and does not read all claims
        CROSS JOIN LATERAL (VALUES
            (m.state = 'FAILED' AND (c.kind IS NOT NULL OR has_runs AND EXISTS (SELECT FROM @extschema@._inbox_find_packed(
                CASE WHEN i.id IS NULL THEN m.message_type ELSE chr(1) || m.message_type END, ARRAY[m.idempotence_id]))),
                'failed, but claimed'),
            -- The claim of a stream can expire while its message is stored.
            (m.state <> 'FAILED' AND c.kind IS NULL AND (i.id IS NULL OR @extschema@._inbox_ring_name('', i.id) IS NULL),
                m.state || ' without a claim'),
            (m.state IN ('WAITING', 'READY') AND c.processed_at IS NOT NULL, m.state || ', but processed'),
            (m.state = 'SKIPPED' AND c.kind IS NOT NULL AND c.processed_at IS NULL, 'skipped, but not processed'),
            (c.sequence_instance_id <> m.sequence_instance_id, 'claimed for another instance'),
            (m.state IN ('WAITING', 'READY') AND i.id IS NULL, m.state || ' without an instance'),
            (m.state = 'WAITING' AND i.state <> 'OPEN', 'waits in an instance that has ended'),
            (m.state = 'WAITING' AND m.position <= i.next_position, 'waits, although it is next'),
            (m.state = 'READY' AND m.next_attempt_at IS NULL, 'READY, but inbox_next() cannot find it')
        ) AS p (is_true, problem)
        WHERE p.is_true;
    RETURN QUERY
        SELECT 'waits, although its predecessors have passed', m.message_type, m.idempotence_id, m.sequence_instance_id
        FROM @extschema@.sequenced_message m
        JOIN @extschema@.sequence_message_type t ON t.message_type = m.message_type
        JOIN @extschema@.sequence_type s ON s.name = t.sequence_name
        WHERE m.state = 'WAITING' AND s.ordering = 'conditions'
          AND @extschema@._inbox_missing_types(m.sequence_instance_id, t.release_condition, t.predecessors) IS NULL;
    RETURN QUERY
        SELECT 'waits, although it is the first in line', m.message_type, m.idempotence_id, m.sequence_instance_id
        FROM @extschema@.sequence_instance i
        CROSS JOIN LATERAL (SELECT @extschema@._inbox_first_in_line(i.id) OFFSET 0) AS f (place)     -- once for each instance
        JOIN @extschema@.sequenced_message m ON m.sequence_instance_id = i.id AND m.state = 'WAITING' AND m.position = f.place
        WHERE @extschema@._inbox_has_line(i.next_position, i.retain_until);
    RETURN QUERY
        SELECT 'claimed twice', ltrim(c.consumer, chr(1)), c.message_id, NULL::bigint
        FROM @extschema@._inbox_plain_claim c
        WHERE c.place < 3
        GROUP BY c.consumer, c.message_id
        HAVING count(*) > 1;
    IF has_runs THEN     -- Citus never packs claims, and cannot do this
        RETURN QUERY
            SELECT 'claimed again after it was packed', ltrim(c.consumer, chr(1)), p.key, NULL::bigint
            FROM (
                SELECT o.consumer, array_agg(o.message_id) AS ids
                FROM @extschema@._inbox_plain_claim o
                WHERE o.place < 3 AND o.place <> (SELECT (max(r.generation) + 1) % 3 FROM @extschema@.inbox_claim_ring r)
                GROUP BY o.consumer) AS c
            CROSS JOIN LATERAL @extschema@._inbox_find_packed(c.consumer, c.ids) AS p;
    END IF;
END $$;

-- Each statement has its own snapshot, because the function is volatile.
CREATE OR REPLACE FUNCTION @extschema@.inbox_check()
RETURNS TABLE (problem text, message_type text, idempotence_id text, sequence_instance_id bigint)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    suspects text[] := ARRAY(SELECT s::text FROM @extschema@._inbox_suspects() AS s);
BEGIN
    IF suspects <> '{}' THEN
        RETURN QUERY SELECT s.* FROM @extschema@._inbox_suspects() AS s WHERE s::text = ANY (suspects);
    END IF;
END $$;
COMMENT ON FUNCTION @extschema@.inbox_check IS
    'returns the messages whose stored state contradicts itself: none, or there is a bug or somebody changed the tables';
