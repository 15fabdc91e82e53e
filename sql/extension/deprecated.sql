-- What programs for older versions still use. CONTRIBUTING.md explains how to retire something.

CREATE OR REPLACE VIEW @extschema@.buffered_message AS
SELECT m.id AS message_id, m.payload, m.message_key, m.headers, m.created_at AS buffered_at
FROM @extschema@.sequenced_message m
WHERE m.state <> 'SKIPPED' AND num_nonnulls(m.payload, m.message_key, m.headers) > 0;
COMMENT ON VIEW @extschema@.buffered_message IS 'deprecated: use sequenced_message, which has these columns';

CREATE OR REPLACE FUNCTION @extschema@.inbox_status()
RETURNS TABLE (preloaded boolean, housekeeping boolean, housekeeping_interval interval, housekeeping_batch_size integer,
    housekeeping_databases text[], claim_retention interval, dead_letter_retention interval,
    rotation_lock_timeout interval,
    notify boolean, next_rotation_at timestamptz)
LANGUAGE sql STABLE SET search_path FROM CURRENT AS $$
    SELECT s.preloaded, s.housekeeping, s.housekeeping_interval, s.housekeeping_batch_size, s.housekeeping_databases,
        s.claim_retention, s.dead_letter_retention, s.rotation_lock_timeout, s.notify, s.next_rotation_at
    FROM @extschema@.inbox_settings s $$;
COMMENT ON FUNCTION @extschema@.inbox_status IS 'deprecated: use the view inbox_settings';
