-- Failed messages by consumer and error, with the contexts that they block: a row for each card of the overview. Those
-- that hold up the most messages come first.
--
-- $1  whether to tell errors apart. Otherwise, all count as one
-- $2  the consumers of the causes of trials
-- $3  their error groups, in the same order
--
-- Follows: shared/unprocessed.sql shared/messages.sql shared/ordering.sql
-- Example: EXECUTE q(true, '{billing}', '{card refused}');

-- Finding the line of an error is slow, so it is done once for each message.
, failure AS MATERIALIZED (
    SELECT m.id, m.name, CASE m.shown_status WHEN 'dead' THEN 'dead' ELSE m.flag END AS status, m.error_line,
        m.sequence_instance_id, m.state_changed_at, m.is_poison, m.lacks_id, m.lacks_payload, m.rejected_because,
        m.invalid
    FROM message m
    WHERE m.state = 'FAILED' AND (m.shown_status = 'dead' OR m.flag = 'retrying')),

-- Many messages have the same error, so the slow regular expressions run only once for each.
error_groups AS (
    SELECT jsonb_object_agg(e.error_line,
        left(translate(regexp_replace(regexp_replace(translate(e.error_line, '_', E'\n'),
            p.meaningful, '_\&_', 'g'), p.value, '#', 'g'), E'\n_', '_'), 200)) AS by_line
    FROM (SELECT DISTINCT m.error_line FROM failure m WHERE $1) AS e
    CROSS JOIN error_pattern p),

-- A row for each consumer, status, error and context.
failed AS (
    SELECT m.name, m.status,
        CASE WHEN $1 THEN (SELECT by_line FROM error_groups) ->> m.error_line ELSE '' END AS error,
        m.sequence_instance_id AS instance, count(*) AS messages, min(m.id) AS id, max(m.state_changed_at) AS time,
        min(left(m.error_line, 200)) AS first, max(left(m.error_line, 200)) AS last,
        count(*) FILTER (WHERE m.is_poison) AS poison, count(*) FILTER (WHERE m.lacks_id) AS without_id,
        count(*) FILTER (WHERE m.lacks_payload) AS without_payload,
        bool_and(m.rejected_because IS NOT NULL) AS are_rejected, bool_or(m.invalid) AS has_invalid,
        array_agg(m.id) FILTER (WHERE $1 OR m.sequence_instance_id IS NOT NULL) AS ids
    FROM failure m
    GROUP BY 1, 2, 3, 4),

-- A row for each consumer, status and error, with what waits for it.
grouped AS (
    SELECT f.name, f.status, f.error, CASE WHEN count(f.instance) = 0 THEN 'consumer' ELSE '' END AS kind,
        CASE
            WHEN min(f.first) = max(f.last) THEN min(f.first)
            WHEN $1 THEN f.error
            ELSE 'Various errors, too many to group. Search them.'
        END AS title,
        min(f.first) AS example, sum(f.without_id)::bigint AS without_id,
        sum(f.without_payload)::bigint AS without_payload,
        sum(f.messages)::bigint AS messages, sum(f.poison)::bigint AS poison, min(f.id) AS id, max(f.time) AS time,
        bool_and(f.are_rejected AND NOT f.has_invalid) AS are_rejected,
        count(*) FILTER (WHERE w.waiting > 0) AS contexts, sum(w.waiting)::bigint AS waiting
    FROM failed f
    CROSS JOIN LATERAL (
        SELECT CASE
            WHEN count(*) = 0 THEN 0
            WHEN f.ids && ARRAY(SELECT b.id FROM blocking_failure b WHERE b.instance = f.instance) THEN count(*)
            ELSE 0
        END AS waiting
        FROM sequenced_message r WHERE r.sequence_instance_id = f.instance AND r.state = 'WAITING') AS w
    GROUP BY 1, 2, 3),

-- A group is small if it blocks nothing and has fewer than 10 messages, or if its consumer has five that hold up more.
-- A poison message is never hidden among the small ones, and neither are the causes of trials.
sized AS (
    SELECT g.*,
        g.poison < g.messages
            AND (g.waiting = 0 AND g.messages < 10
                OR row_number() OVER (PARTITION BY g.name, g.status ORDER BY g.messages + g.waiting DESC, g.error) > 5)
            AND (g.name, g.error) NOT IN (SELECT * FROM unnest($2::text[], $3::text[])) AS is_small
    FROM grouped g),

-- More than three small groups become one row, which counts them as `errors`.
folded AS (
    SELECT s.*, s.is_small AND count(*) FILTER (WHERE s.is_small) OVER (PARTITION BY s.name, s.status) > 3 AS is_folded
    FROM sized s),

-- `cards` also counts those beyond the limit.
shown AS (
    SELECT f.name, f.status, count(*) AS errors, min(f.error) AS error, min(f.kind) AS kind, min(f.title) AS title,
        min(f.example) AS example, sum(f.without_id)::bigint AS without_id,
        sum(f.without_payload)::bigint AS without_payload,
        sum(f.messages)::bigint AS messages, sum(f.poison)::bigint AS poison, min(f.id) AS id, max(f.time) AS time,
        bool_and(f.are_rejected) AS are_rejected, sum(f.contexts)::bigint AS contexts,
        sum(f.waiting)::bigint AS waiting, count(*) OVER () AS cards
    FROM folded f
    GROUP BY f.name, f.status, CASE WHEN NOT f.is_folded THEN f.error END
    ORDER BY sum(f.messages + f.waiting) DESC, f.status, f.name, error LIMIT 20)

-- `ids` has the messages with the consumer and error of a row, whether they are dead letters or not.
SELECT s.*,
    ARRAY(SELECT unnest(f.ids) FROM failed f WHERE $1 AND s.errors = 1 AND f.name = s.name AND f.error = s.error) AS ids
FROM shown s
ORDER BY s.messages + s.waiting DESC, s.status, s.name, s.error;
