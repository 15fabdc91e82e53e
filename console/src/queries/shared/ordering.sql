-- Why a sequence holds a message back. This follows messages.sql. It is a file of its own because PostgreSQL takes
-- some milliseconds to analyze it, also for a query that does not use it.

-- The declared message types, each with those that come before it, directly or through others.
, declared_type AS NOT MATERIALIZED (
    SELECT t.message_type,
        ARRAY(
            WITH RECURSIVE earlier (type) AS (
                SELECT unnest(t.predecessors)
                UNION
                SELECT unnest(d.predecessors) FROM earlier e JOIN sequence_message_type d ON d.message_type = e.type)
            SELECT type FROM earlier) AS earlier_types
    FROM sequence_message_type t),

-- The claims of sequences. One that is only claimed is from inbox_claim, and so never counts as a predecessor.
claim AS NOT MATERIALIZED (
    SELECT c.sequence_instance_id, c.message_type,
        c.processed_at IS NULL AND NOT EXISTS (
            SELECT FROM sequenced_message r
            WHERE r.message_type = c.message_type AND r.idempotence_id = c.idempotence_id
              AND (r.sequence_instance_id = c.sequence_instance_id) IS TRUE OFFSET 0) AS is_only_claimed
    FROM sequential_inbox_idempotence c),

-- The messages, with what their sequence holds against them.
explained_message AS NOT MATERIALIZED (
    SELECT m.*,
        -- Whether its sequence has rejected it, and a retry would not change that. In a context that has ended, a
        -- retry works once the predecessor has come.
        CASE m.rejected_because
            WHEN 'instance_ended' THEN (
                SELECT CASE s.ordering
                    WHEN 'conditions' THEN condition.holds
                    WHEN 'position' THEN m.position = i.next_position OR EXISTS (
                        SELECT FROM sequenced_message r
                        WHERE r.sequence_instance_id = i.id AND r.position = m.position - 1
                          AND (r.state = 'WAITING' OR r.state = 'READY' AND r.position = i.next_position))
                    ELSE true
                END
                FROM sequence_instance i JOIN sequence_type s USING (name)
                WHERE i.id = m.sequence_instance_id) IS NOT TRUE
            WHEN 'type_undeclared' THEN m.name IS DISTINCT FROM (
                SELECT t.sequence_name FROM sequence_message_type t WHERE t.message_type = m.message_type)
            ELSE m.rejected_because IS NOT NULL
        END AS stays_rejected,

        -- The predecessors that it waits for in vain, or did until its context ended: they were only claimed.
        ARRAY(
            SELECT p.type
            FROM unnest((SELECT t.predecessors FROM sequence_message_type t WHERE t.message_type = m.message_type))
                AS p (type)
            WHERE (m.state = 'WAITING' OR m.state = 'FAILED' AND m.rejected_because = 'instance_ended')
              AND CASE WHEN (
                  SELECT bool_and(c.is_only_claimed) FROM claim c
                  WHERE c.sequence_instance_id = m.sequence_instance_id AND (c.message_type = p.type) IS TRUE)
              THEN NOT condition.holds END) AS claimed_predecessors
    FROM message m,
    -- Whether its release condition holds for the types that are processed, ready or waiting. Each row of `proof`
    -- lists the conditions that are still open on one way through the alternatives.
    LATERAL (
        SELECT EXISTS (
            WITH RECURSIVE proof (goals) AS (
                SELECT CASE WHEN t.release_condition IS NULL THEN '[]' ELSE jsonb_build_array(t.release_condition) END
                FROM sequence_message_type t WHERE t.message_type = m.message_type
                UNION
                SELECT step.goals || (p.goals - 0)
                FROM proof p CROSS JOIN LATERAL (
                    SELECT p.goals -> 0 -> 'and' WHERE p.goals -> 0 ? 'and'
                    UNION ALL SELECT jsonb_build_array(jsonb_array_elements(p.goals -> 0 -> 'or'))
                    UNION ALL SELECT '[]' WHERE EXISTS (
                        SELECT FROM claim c
                        WHERE c.sequence_instance_id = m.sequence_instance_id
                          AND (c.message_type = p.goals -> 0 ->> 'predecessor') IS TRUE
                          AND NOT c.is_only_claimed)) AS step (goals))
            SELECT FROM proof WHERE goals = '[]') AS holds) AS condition),

-- The claimed_predecessors of each context. Messages of one type and state wait for the same, so one of them is
-- enough. Those that wait for the next poll do not count.
claimed_predecessor AS NOT MATERIALIZED (
    SELECT sample.sequence_instance_id,
        unnest((SELECT m.claimed_predecessors FROM explained_message m WHERE m.id = sample.id)) AS message_type
    FROM (
        SELECT r.sequence_instance_id, min(r.id) AS id FROM sequenced_message r
        WHERE r.state IN ('WAITING', 'FAILED')
        GROUP BY r.sequence_instance_id, r.message_type, r.state, r.rejected_because) AS sample),

-- What the contexts with conditions wait for: types, or with keepOrder messages. Messages of one type wait for the
-- same, so one of them is enough.
awaited AS NOT MATERIALIZED (
    SELECT w.instance, c.cause
    FROM (
        SELECT r.sequence_instance_id AS instance, r.message_type, min(r.id) AS id FROM sequenced_message r
        WHERE r.state = 'WAITING' GROUP BY 1, 2) AS w
    JOIN sequence_message_type t USING (message_type)
    JOIN sequence_type s ON s.name = t.sequence_name
    -- `waits_for` is slow, and needless if a message can only wait for one type.
    CROSS JOIN LATERAL (
        SELECT CASE
            WHEN cardinality(t.predecessors) = 1 AND s.options = '{}'
                THEN ARRAY[split_part(t.predecessors[1], ' (sent to ', 1)]
            ELSE (SELECT m.waits_for FROM inbox_messages m WHERE m.id = w.id)
        END AS causes OFFSET 0) AS k
    CROSS JOIN unnest(k.causes) AS c (cause)
    -- It also lists the alternatives of a predecessor that has passed. `unmet` has the parts of the condition that do
    -- not hold, and `proof` is as above.
    WHERE c.cause ^@ 'message ' OR t.release_condition::text NOT LIKE '%"or"%' OR c.cause IN (
        WITH RECURSIVE unmet (part) AS (
            SELECT t.release_condition
            UNION
            SELECT e.part FROM unmet u, jsonb_array_elements(coalesce(u.part -> 'and', u.part -> 'or')) AS e (part)
            WHERE NOT EXISTS (
                WITH RECURSIVE proof (goals) AS (
                    SELECT jsonb_build_array(e.part)
                    UNION
                    SELECT step.goals || (p.goals - 0)
                    FROM proof p CROSS JOIN LATERAL (
                        SELECT p.goals -> 0 -> 'and' WHERE p.goals -> 0 ? 'and'
                        UNION ALL SELECT jsonb_build_array(jsonb_array_elements(p.goals -> 0 -> 'or'))
                        UNION ALL SELECT '[]'
                        WHERE split_part(p.goals -> 0 ->> 'predecessor', ' (sent to ', 1) <> ALL (k.causes))
                        AS step (goals))
                SELECT FROM proof WHERE goals = '[]'))
        SELECT split_part(part ->> 'predecessor', ' (sent to ', 1) FROM unmet)),

-- The failed messages that the waiting messages of their context wait for.
blocking_failure AS NOT MATERIALIZED (
    SELECT i.id AS instance, f.id
    FROM sequence_instance i
    JOIN sequence_type s USING (name)
    CROSS JOIN LATERAL (
        SELECT f.id FROM sequenced_message f
        WHERE f.sequence_instance_id = i.id AND f.state = 'FAILED' AND NOT f.rejected
          AND (f.next_attempt_at IS NOT NULL OR s.on_failure = 'block')
          AND CASE s.ordering
              WHEN 'position' THEN f.position = i.next_position
              WHEN 'arrival' THEN f.position = (
                  SELECT min(o.position) FROM sequenced_message o
                  WHERE o.sequence_instance_id = i.id AND (o.state = 'READY'
                      OR o.state = 'FAILED' AND (o.next_attempt_at IS NOT NULL OR s.on_failure = 'block')))
              ELSE ARRAY[split_part(f.message_type, ' (sent to ', 1), 'message ' || f.id]
                  && ARRAY(SELECT a.cause FROM awaited a WHERE a.instance = i.id)
          END
        OFFSET 0) AS f),

-- The contexts with waiting messages. The cause is `gap`, `failure`, `missing` for a predecessor that has not arrived,
-- `claimed` for one that was only claimed, or NULL for a mere backlog.
waiting_context AS NOT MATERIALIZED (
    SELECT i.id, i.name, l.waiting, l.since, concat_ws('/', i.id, i.state, i.next_position) AS target,
        CASE
            WHEN i.next_position IS NOT NULL AND NOT EXISTS (
                SELECT FROM sequenced_message r
                WHERE r.sequence_instance_id = i.id AND r.position = i.next_position AND NOT r.rejected
                  AND r.state IN ('INCOMING', 'WAITING', 'READY', 'FAILED')) THEN 'gap'
            WHEN l.moves THEN NULL
            WHEN l.has_failed AND EXISTS (SELECT FROM blocking_failure b WHERE b.instance = i.id OFFSET 0)
                THEN 'failure'
            WHEN EXISTS (SELECT FROM claim c WHERE c.sequence_instance_id = i.id AND c.is_only_claimed OFFSET 0)
                AND EXISTS (SELECT FROM claimed_predecessor p WHERE p.sequence_instance_id = i.id OFFSET 0)
                THEN 'claimed'
            ELSE 'missing'
        END AS cause
    FROM (
        SELECT r.sequence_instance_id AS id, count(*) FILTER (WHERE r.state IN ('WAITING', 'INCOMING')) AS waiting,
            min(r.state_changed_at) FILTER (WHERE r.state = 'WAITING') AS since,
            bool_or(r.state = 'READY') OR bool_or(r.state = 'INCOMING') AND NOT bool_or(r.state = 'FAILED') AS moves,
            bool_or(r.state = 'FAILED' AND NOT r.rejected) AS has_failed
        FROM sequenced_message r
        GROUP BY 1 HAVING bool_or(r.state = 'WAITING')) AS l
    JOIN sequence_instance i USING (id)
    OFFSET 0)
