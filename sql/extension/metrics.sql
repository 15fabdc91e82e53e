-- Metrics for exporters, one row for each sample. This finds unfinished messages and instances through indexes, and estimates
-- the number of claims.

CREATE OR REPLACE FUNCTION @extschema@.inbox_metrics() RETURNS TABLE (
    name text,
    type text,
    unit text,
    help text,
    labels jsonb,
    value double precision
)
    LANGUAGE sql STABLE PARALLEL UNSAFE ROWS 100
BEGIN ATOMIC
    WITH metric (place, name, type, unit, help) AS (VALUES
        (1, 'sequential_inbox_info', 'info', '', 'Versions of the extension and of its library.'),
        (2, 'sequential_inbox_library_preloaded', 'gauge', '', 'Whether the library is in shared_preload_libraries.'),
        (3, 'sequential_inbox_messages', 'gauge', '', 'Messages that are waiting or ready.'),
        (4, 'sequential_inbox_oldest_waiting_seconds', 'gauge', 'seconds', 'How long the oldest waiting message has waited; 0 if there is none.'),
        (5, 'sequential_inbox_oldest_ready_seconds', 'gauge', 'seconds', 'How long the oldest ready message has not been fetched; 0 if there is none.'),
        (6, 'sequential_inbox_dead_letters', 'gauge', '', 'Failed messages that nothing will retry.'),
        (7, 'sequential_inbox_scheduled_retries', 'gauge', '', 'Failed messages that will be retried.'),
        (8, 'sequential_inbox_oldest_overdue_seconds', 'gauge', 'seconds', 'How long the oldest retry that is due has not been fetched; 0 if none is due.'),
        (9, 'sequential_inbox_instances_open', 'gauge', '', 'Open sequence instances.'),
        (10, 'sequential_inbox_instances_expiring', 'gauge', '', 'Open sequence instances that have used three quarters of their retention.'),
        (11, 'sequential_inbox_instances_expired', 'gauge', '', 'Expired sequence instances that are still kept.'),
        (12, 'sequential_inbox_claim_table_rows', 'gauge', '', 'Estimated number of claims in a table.'),
        (13, 'sequential_inbox_claim_table_bytes', 'gauge', 'bytes', 'Size of a claim table with its indexes.'),
        (14, 'sequential_inbox_rotations_total', 'counter', '', 'Rotations of the claim ring.'),
        (15, 'sequential_inbox_next_rotation_seconds', 'gauge', 'seconds', 'Time until the next rotation; negative if it is overdue.'),
        (16, 'sequential_inbox_housekeeping_last_run_timestamp_seconds', 'gauge', 'seconds', 'When the background worker last finished in this database, in Unix time.'),
        (17, 'sequential_inbox_housekeeping_last_error_timestamp_seconds', 'gauge', 'seconds', 'When the background worker last failed in this database, in Unix time.'),
        (18, 'sequential_inbox_housekeeping_failures', 'gauge', '', 'Failures of the background worker in a row.'),
        (19, 'sequential_inbox_claim_answers_total', 'counter', '', 'Results of inbox_claim, inbox_try_claim and inbox_claim_batch.'),
        (20, 'sequential_inbox_waits_total', 'counter', '', 'Messages that had to wait for another transaction.'),
        (21, 'sequential_inbox_wait_seconds_total', 'counter', 'seconds', 'How long messages waited for another transaction.'),
        (22, 'sequential_inbox_received_total', 'counter', '', 'Decisions of inbox_receive.'),
        (23, 'sequential_inbox_released_total', 'counter', '', 'Messages that inbox_next returned.'),
        (24, 'sequential_inbox_retried_total', 'counter', '', 'Messages that inbox_next returned after a failure.'),
        (25, 'sequential_inbox_failures_total', 'counter', '', 'Recorded failures.')
    ),
    status AS MATERIALIZED (SELECT * FROM @extschema@.inbox_settings),
    unfinished AS MATERIALIZED (
        SELECT m.message_type, m.state, count(*) AS messages,
               min(m.state_changed_at) AS since
        FROM @extschema@.sequenced_message m
        WHERE m.state IN ('WAITING', 'READY')
        GROUP BY m.message_type, m.state
    ),
    counters AS MATERIALIZED (
        SELECT c.*, CASE WHEN c.name IS NULL THEN '{}'
                         WHEN c.kind = 'consumer'
                         THEN jsonb_build_object('consumer', c.name)
                         ELSE jsonb_build_object('message_type', c.name) END AS labels
        FROM @extschema@.inbox_stat_counters(missing_ok => true) c
    ),
    -- Sizes are volatile. In `sample`, they would force Postgres to compute all metrics, even if an exporter wants one.
    claim_tables (metric, labels, value) AS MATERIALIZED (
        SELECT x.metric, jsonb_build_object('table', c.relname), x.value::double precision
        FROM (VALUES ('@extschema@.inbox_claim_0'::regclass),
                     ('@extschema@.inbox_claim_1'::regclass),
                     ('@extschema@.inbox_claim_2'::regclass),
                     ('@extschema@.sequential_inbox_idempotence'::regclass)) r (oid)
        JOIN pg_class c ON c.oid = r.oid
        CROSS JOIN LATERAL (VALUES
            -- A crash resets the number of live rows. Then the size and the rows of each page say more.
            ('sequential_inbox_claim_table_rows', greatest(pg_stat_get_live_tuples(c.oid),
                round(c.reltuples / nullif(c.relpages, 0) * pg_relation_size(c.oid) / current_setting('block_size')::integer))),
            ('sequential_inbox_claim_table_bytes', pg_total_relation_size(c.oid))) x (metric, value)
        UNION ALL
        SELECT x.metric, '{"table": "packed"}', x.value
        FROM (
            SELECT sum(r.claims) AS claims, sum(pg_total_relation_size('@extschema@.inbox_packed_' || r.id)) AS bytes
            FROM @extschema@.inbox_claim_run r) r
        CROSS JOIN LATERAL (VALUES
            ('sequential_inbox_claim_table_rows', r.claims), ('sequential_inbox_claim_table_bytes', r.bytes)) x (metric, value)
        WHERE r.claims > 0
    ),
    sample (name, labels, value) AS (
        SELECT 'sequential_inbox_info',
               jsonb_build_object('extension', e.extversion,
                   'library', current_setting('sequential_inbox.version', true)),
               1
        FROM status s JOIN pg_extension e ON e.extname = 'sequential_inbox'
        UNION ALL
        SELECT 'sequential_inbox_library_preloaded', '{}', CASE WHEN s.preloaded THEN 1 ELSE 0 END FROM status s
        UNION ALL
        SELECT 'sequential_inbox_messages',
               jsonb_build_object('sequence', t.sequence_name, 'message_type', t.message_type,
                   'state', lower(x.state)),
               COALESCE(u.messages, 0)
        FROM @extschema@.sequence_message_type t
        CROSS JOIN (VALUES ('WAITING'), ('READY')) x (state)
        LEFT JOIN unfinished u ON u.message_type = t.message_type
            AND u.state = x.state
        UNION ALL
        SELECT x.metric, jsonb_build_object('sequence', t.sequence_name),
               COALESCE(EXTRACT(epoch FROM max(
                   statement_timestamp() - u.since)), 0)
        FROM @extschema@.sequence_message_type t
        CROSS JOIN (VALUES ('WAITING', 'sequential_inbox_oldest_waiting_seconds'),
                           ('READY', 'sequential_inbox_oldest_ready_seconds')) x (state, metric)
        LEFT JOIN unfinished u ON u.message_type = t.message_type
            AND u.state = x.state
        GROUP BY x.metric, t.sequence_name
        UNION ALL
        SELECT 'sequential_inbox_dead_letters',
               CASE m.kind WHEN 'consumer'
                    THEN jsonb_build_object('consumer', m.name)
                    ELSE jsonb_build_object('sequence', m.name, 'message_type', m.message_type) END,
               count(*)
        FROM @extschema@.inbox_messages m
        WHERE m.status = 'dead'
        GROUP BY 2
        UNION ALL
        SELECT 'sequential_inbox_scheduled_retries',
               CASE m.kind WHEN 'consumer'
                    THEN jsonb_build_object('consumer', m.name)
                    ELSE jsonb_build_object('sequence', m.name, 'message_type', m.message_type) END,
               count(*)
        FROM @extschema@.inbox_messages m
        WHERE m.state = 'FAILED' AND m.next_attempt_at IS NOT NULL
        GROUP BY 2
        UNION ALL
        SELECT 'sequential_inbox_oldest_overdue_seconds', jsonb_build_object(m.kind, m.name),
               greatest(EXTRACT(epoch FROM statement_timestamp()
                   - min(greatest(m.next_attempt_at, m.state_changed_at))), 0)
        FROM @extschema@.inbox_messages m
        WHERE m.state = 'FAILED' AND m.next_attempt_at IS NOT NULL
        GROUP BY 2
        UNION ALL
        SELECT 'sequential_inbox_instances_open', jsonb_build_object('sequence', t.name),
               (SELECT count(*) FROM @extschema@.sequence_instance i
                WHERE i.name = t.name AND i.state = 'OPEN')
        FROM @extschema@.sequence_type t
        UNION ALL
        SELECT 'sequential_inbox_instances_expiring', jsonb_build_object('sequence', t.name),
               (SELECT count(*) FROM @extschema@.sequence_instance i
                WHERE i.name = t.name AND i.state = 'OPEN'
                  AND i.retain_until < (statement_timestamp()
                      + (t.retention * 0.25::double precision)))
        FROM @extschema@.sequence_type t
        UNION ALL
        SELECT 'sequential_inbox_instances_expired', jsonb_build_object('sequence', t.name),
               (SELECT count(*) FROM @extschema@.sequence_instance i
                WHERE i.name = t.name AND i.state = 'EXPIRED')
        FROM @extschema@.sequence_type t
        UNION ALL
        SELECT r.metric, r.labels, r.value FROM claim_tables r
        UNION ALL
        SELECT 'sequential_inbox_rotations_total', '{}', s.rotations FROM status s
        UNION ALL
        SELECT 'sequential_inbox_next_rotation_seconds', '{}',
               COALESCE(EXTRACT(epoch FROM s.next_rotation_at - statement_timestamp()), 0)
        FROM status s
        UNION ALL
        SELECT x.metric, '{}', x.value
        FROM status w
        CROSS JOIN LATERAL (VALUES
            ('sequential_inbox_housekeeping_last_run_timestamp_seconds', EXTRACT(epoch FROM w.last_run_at)),
            ('sequential_inbox_housekeeping_last_error_timestamp_seconds', EXTRACT(epoch FROM w.last_error_at)),
            ('sequential_inbox_housekeeping_failures', w.failures)) x (metric, value)
        WHERE x.value IS NOT NULL
        UNION ALL
        SELECT x.metric, c.labels || x.label, x.value
        FROM counters c
        CROSS JOIN LATERAL (VALUES
            ('sequential_inbox_claim_answers_total', '{"answer": "claimed"}'::jsonb, c.claimed::double precision),
            ('sequential_inbox_claim_answers_total', '{"answer": "duplicate"}', c.duplicate),
            ('sequential_inbox_claim_answers_total', '{"answer": "in_flight"}', c.in_flight),
            ('sequential_inbox_waits_total', '{}', c.waited),
            ('sequential_inbox_wait_seconds_total', '{}', c.wait_time / 1000),
            ('sequential_inbox_received_total', '{"decision": "process"}', c.received_process),
            ('sequential_inbox_received_total', '{"decision": "buffered"}', c.received_buffered),
            ('sequential_inbox_received_total', '{"decision": "duplicate"}', c.received_duplicate),
            ('sequential_inbox_received_total', '{"decision": "direct"}', c.received_direct),
            ('sequential_inbox_received_total', '{"decision": "rejected"}', c.received_rejected),
            ('sequential_inbox_received_total', '{"decision": "in_flight"}', c.received_in_flight),
            ('sequential_inbox_released_total', '{}', c.released),
            ('sequential_inbox_retried_total', '{}', c.retried),
            ('sequential_inbox_failures_total', '{}', c.failed)) x (metric, label, value)
        -- A plain consumer receives nothing.
        WHERE c.kind <> 'consumer'
           OR x.metric <> 'sequential_inbox_received_total'
    )
    -- With the name from `sample`, a query for one metric skips all others.
    SELECT s.name, m.type, m.unit, m.help, s.labels, s.value::double precision
    FROM metric m JOIN sample s ON s.name = m.name
    ORDER BY m.place, s.labels;
END;
COMMENT ON FUNCTION @extschema@.inbox_metrics() IS
    'returns metrics for an exporter, with names and labels that follow the conventions of OpenMetrics';
