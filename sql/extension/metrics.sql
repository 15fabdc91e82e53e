-- The metrics that only the library knows: its version, and its counters in shared memory.
-- Access: monitor.

CREATE OR REPLACE FUNCTION @extschema@._inbox_library_samples()
RETURNS TABLE (metric text, labels jsonb, value double precision)
LANGUAGE plpgsql STABLE ROWS 10 SET search_path FROM CURRENT AS $$
BEGIN
    PERFORM @extschema@._inbox_read_parameter('preloaded');     -- loads the library, which defines its version
    RETURN QUERY
        SELECT 'sequential_inbox_info',
            jsonb_build_object('extension', e.extversion, 'library', current_setting('sequential_inbox.version', true)),
            1
        FROM pg_extension e WHERE e.extname = 'sequential_inbox'
        UNION ALL
        SELECT x.metric,
            jsonb_strip_nulls(
                jsonb_build_object(CASE c.kind WHEN 'consumer' THEN 'consumer' ELSE 'message_type' END, c.name))
                    || x.label,
            x.value
        FROM @extschema@.inbox_stat_counters(missing_ok => true) c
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
        -- The decisions of inbox_receive() only exist for sequences.
        WHERE c.kind <> 'consumer'
           OR x.metric <> 'sequential_inbox_received_total';
END $$;
