-- The views that the console would create, if it added objects to the database. A query that needs them follows this
-- file, and continues its WITH clause.
--
-- PostgreSQL inlines each view, so a column costs nothing unless a query evaluates it for a row. A volatile function
-- would prevent that.

-- The regular expressions that sort errors into groups.
WITH error_pattern AS NOT MATERIALIZED (
    SELECT
        -- The parts of an error that look like values, but tell causes apart: a 503 is retried, and a 422 is not.
        -- A short number after a word like "status".
        $re$([Ss]tatus|STATUS|[Cc]ode|CODE|[Hh]ttp|HTTP(/[0-9.]+)?|[Ee]rrno|[Ee]rror|[Rr]esponse$re$
            || $re$|returned|answered|responded( with)?)[^[:alnum:]/.]{1,4}\d{1,3}\M$re$
            -- An HTTP error at the start, before a reason phrase, in brackets, or as an outcome.
            || $re$|^[45]\d\d\M|\m[45]\d\d \(?[A-Z][a-z]|[[(<](?=[45]\d\d[])>])$re$
            || $re$|(failed( with)?|got|Exception|->)[^[:alnum:]/.]{1,4}[45]\d\d\M$re$
            || $re$|(SQLSTATE|SQLState|sqlstate)\W{1,3}[0-9A-Z]{5}\M$re$
            -- The quote that opens the error itself, as in Error("timeout") or {"message": "timeout"}.
            || $re$|(^|(Error|Exception)\(|(code|detail|error|message|reason|status|type)["']: ?)["']$re$
            -- The quote that closes a key of JSON.
            || $re$|["'](?=: ?["'{[0-9])$re$ AS meaningful,

        -- The parts of an error that differ from message to message.
        -- A quoted text. It may have lost its end, and an apostrophe is no quote.
        $re$\Y"[^"_]*("\Y|$)|\Y'([^'_]|\y'\y)*('\Y|$)|\Y`[^`_]*`\Y|“[^”_]*”|‘[^’_]*’$re$
            -- An email address.
            || $re$|\m[[:alnum:].+\n-]+@[[:alnum:].-]*[[:alnum:]]$re$
            -- A word with a digit, such as an id or a time.
            || $re$|\m[[:alnum:]-]*[0-9][[:alnum:]-]*\M$re$ AS value),

-- inbox_messages, with what the console derives from each row.
message AS NOT MATERIALIZED (
    SELECT m.id, m.kind, m.name, m.message_type, m.type, m.idempotence_id, m.sequence_instance_id, m.position,
        m.state, m.status, m.state_changed_at, m.attempts, m.last_error, m.next_attempt_at, m.waits_for,
        m.leased_until, m.lease_expired_at, m.invalid, m.rejected_because, m.paused,

        CASE WHEN m.leased_until IS NULL THEN m.status ELSE 'leased' END AS shown_status,

        -- A second status by which a filter finds it.
        CASE
            WHEN m.invalid THEN 'invalid'
            WHEN m.status = 'retry' OR m.status = 'overdue' AND m.leased_until IS NULL
                AND (m.forgiven_attempts = 0 OR m.attempts > m.forgiven_attempts) THEN 'retrying'
        END AS flag,

        -- Its context, also if it is invalid and stored outside of it.
        coalesce(m.context_id, (SELECT r.invalid ->> 'context' FROM sequenced_message r WHERE r.id = m.id))
            AS context_id,

        -- How a form names it. An action leaves it alone if it has changed since.
        concat_ws('/', m.id, extract(epoch FROM m.state_changed_at)) AS target,

        -- Whether it has failed because it crashed a process: a lease expired that it had alone.
        m.state = 'FAILED' AND m.attempts > 0
            AND (SELECT r.leased_alone AND r.leased_until IS NULL FROM sequenced_message r WHERE r.id = m.id)
            AS is_poison,

        -- Whether it is a dead letter under a substitute id, because its own was missing or unusable.
        m.status = 'dead' AND d.has_substitute_id AS lacks_id,

        -- Whether it is any other dead letter whose payload was omitted, as inbox_fail allows.
        m.status = 'dead' AND m.payload_size IS NULL AND NOT d.has_substitute_id
            AND (SELECT NOT r.is_tombstone FROM sequenced_message r WHERE r.id = m.id) AS lacks_payload,

        -- The start of the first line of its error: as a page shows it, and as it is grouped. Neither is ever empty,
        -- which in a filter means all errors.
        coalesce(nullif(split_part(ltrim(left(m.last_error, 200), E' \r\n'), E'\n', 1), ''), d.no_error) AS headline,
        e.error_line,

        -- That line, with # for each value. It is cut after that, so that the length of a value does not decide where
        -- it ends. Lookbehinds would double the time. Instead, underscores around a meaningful part keep it from being
        -- a value, and meanwhile line breaks stand in for the text's own underscores.
        --
        -- failure_groups.sql and first_failure.sql group lines that are no row of this view, so they repeat this
        -- expression. A test compares the copies.
        left(translate(regexp_replace(regexp_replace(translate(e.error_line, '_', E'\n'),
            p.meaningful, '_\&_', 'g'), p.value, '#', 'g'), E'\n_', '_'), 200) AS error_group
    FROM inbox_messages m
    CROSS JOIN error_pattern p
    CROSS JOIN LATERAL (
        SELECT m.idempotence_id ^@ 'invalid:' AND length(m.idempotence_id) = 72 AS has_substitute_id,
            CASE WHEN m.attempts = 0 AND m.status <> 'dead' THEN 'postponed' ELSE 'no error' END AS no_error) AS d
    CROSS JOIN LATERAL (
        SELECT coalesce(nullif(split_part(ltrim(left(m.last_error, 300), E' \r\n'), E'\n', 1), ''), d.no_error)
            AS error_line) AS e),

-- The declared message types, each with those that come before it, directly or through others.
declared_type AS NOT MATERIALIZED (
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
    FROM message m
    -- Whether its release condition holds for the types that are processed, ready or waiting. Each row of `proof`
    -- lists the conditions that are still open on one way through the alternatives.
    CROSS JOIN LATERAL (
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
            WHEN l.has_retry OR l.has_failed AND s.on_failure = 'block' THEN 'failure'
            WHEN EXISTS (SELECT FROM claim c WHERE c.sequence_instance_id = i.id AND c.is_only_claimed OFFSET 0)
                AND EXISTS (SELECT FROM claimed_predecessor p WHERE p.sequence_instance_id = i.id OFFSET 0)
                THEN 'claimed'
            ELSE 'missing'
        END AS cause
    FROM (
        SELECT r.sequence_instance_id AS id, count(*) FILTER (WHERE r.state IN ('WAITING', 'INCOMING')) AS waiting,
            min(r.state_changed_at) FILTER (WHERE r.state = 'WAITING') AS since,
            bool_or(r.state = 'READY') OR bool_or(r.state = 'INCOMING') AND NOT bool_or(r.state = 'FAILED') AS moves,
            bool_or(r.state = 'FAILED' AND NOT r.rejected) AS has_failed,
            bool_or(r.state = 'FAILED' AND r.next_attempt_at IS NOT NULL) AS has_retry
        FROM sequenced_message r
        GROUP BY 1 HAVING bool_or(r.state = 'WAITING')) AS l
    JOIN sequence_instance i USING (id)
    JOIN sequence_type s USING (name)
    OFFSET 0)
