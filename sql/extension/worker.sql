-- The background worker, and the view of all settings.

-- Each round of the worker updates the row. The fill factor leaves room for that on the page.
CREATE TABLE IF NOT EXISTS @extschema@.inbox_worker_status (
    singleton     boolean PRIMARY KEY DEFAULT true CHECK (singleton),
    installed_at  timestamptz NOT NULL DEFAULT clock_timestamp(),
    last_run_at   timestamptz,
    last_error    text,
    last_error_at timestamptz,
    failures      integer NOT NULL DEFAULT 0,
    next_run_at   timestamptz
) WITH (fillfactor = 50);
INSERT INTO @extschema@.inbox_worker_status DEFAULT VALUES ON CONFLICT DO NOTHING;
COMMENT ON TABLE @extschema@.inbox_worker_status IS 'What the background worker did last in this database';
COMMENT ON COLUMN @extschema@.inbox_worker_status.singleton IS 'there is one row';
COMMENT ON COLUMN @extschema@.inbox_worker_status.installed_at IS
    'when the extension was created; the worker starts a few rounds later';
COMMENT ON COLUMN @extschema@.inbox_worker_status.last_run_at IS 'when the worker last finished a round';
COMMENT ON COLUMN @extschema@.inbox_worker_status.last_error IS 'the newest error';
COMMENT ON COLUMN @extschema@.inbox_worker_status.last_error_at IS 'when the newest error happened';
COMMENT ON COLUMN @extschema@.inbox_worker_status.failures IS 'how many rounds in a row have failed';
COMMENT ON COLUMN @extschema@.inbox_worker_status.next_run_at IS 'after a failure: when the worker tries again';

-- Does one batch of housekeeping for the background worker. Returns whether there is more to do. In the first three rounds
-- after the installation, does nothing: a dump may be in the middle of being restored, table by table.
CREATE OR REPLACE FUNCTION @extschema@._inbox_work() RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    now        timestamptz := clock_timestamp();
    pause      interval := @extschema@._inbox_read_setting('housekeeping_interval');
    batch_size integer := @extschema@._inbox_read_setting('housekeeping_batch_size');
    retention  text := @extschema@._inbox_read_parameter('claim_retention');
    is_due     boolean;
    more       boolean;
BEGIN
    -- "singleton" uses the index. The cost of reading the table would make Postgres compile the query, because enable_seqscan
    -- is off.
    SELECT now >= greatest(w.next_run_at, w.installed_at + 3 * pause) INTO is_due
    FROM @extschema@.inbox_worker_status w WHERE w.singleton;
    IF NOT is_due THEN
        RETURN false;
    END IF;
    -- The next server may not have this parameter: a standby, or the target of a dump.
    UPDATE @extschema@.inbox_setting s SET value = retention
    WHERE s.name = 'claim_retention' AND s.value::interval < retention::interval;
    SELECT h.more INTO more FROM @extschema@.inbox_housekeeping(batch_size) AS h;
    IF NOT more THEN
        UPDATE @extschema@.inbox_worker_status w SET last_run_at = now, failures = 0, next_run_at = NULL WHERE w.singleton;
    END IF;
    RETURN more;
END $$;

-- Stores an error of the background worker. The pause before the next attempt doubles with each failure, up to an hour.
CREATE OR REPLACE FUNCTION @extschema@._inbox_note_worker_error(error text) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    now   timestamptz := clock_timestamp();
    pause interval := @extschema@._inbox_read_setting('housekeeping_interval');
BEGIN
    UPDATE @extschema@.inbox_worker_status w SET
        last_run_at = now,
        last_error = left(error, 2000),
        last_error_at = now,
        failures = w.failures + 1,
        next_run_at = now + greatest(pause, least(pause * power(2, least(w.failures, 20)), interval '1 hour'))
    WHERE w.singleton;
END $$;

CREATE OR REPLACE VIEW @extschema@.inbox_settings AS
SELECT @extschema@._inbox_read_setting('preloaded')::boolean AS preloaded,
    @extschema@._inbox_read_setting('housekeeping')::boolean AS housekeeping,
    @extschema@._inbox_read_setting('housekeeping_interval')::interval AS housekeeping_interval,
    @extschema@._inbox_read_setting('housekeeping_batch_size')::integer AS housekeeping_batch_size,
    regexp_split_to_array(nullif(@extschema@._inbox_read_setting('housekeeping_databases'), ''), '[[:space:]]*,[[:space:]]*') AS housekeeping_databases,
    @extschema@._inbox_read_setting('claim_retention')::interval AS claim_retention,
    @extschema@._inbox_read_setting('dead_letter_retention')::interval AS dead_letter_retention,
    @extschema@._inbox_read_setting('rotation_lock_timeout')::interval AS rotation_lock_timeout,
    @extschema@._inbox_read_setting('notify')::boolean AS notify,
    (r.generation % 3)::integer AS current_table,
    nullif(r.sealed_at, '-infinity') AS current_since,
    r.generation AS rotations,
    nullif(@extschema@._inbox_next_rotation(r), '-infinity') AS next_rotation_at,
    w.last_run_at, w.last_error, w.last_error_at, w.failures, w.next_run_at,
    @extschema@._inbox_read_setting('claim_table_size') AS claim_table_size
FROM @extschema@._inbox_read_ring() AS r
CROSS JOIN @extschema@.inbox_worker_status w;
COMMENT ON VIEW @extschema@.inbox_settings IS
    'One row: the settings of this session, the ring, and what the background worker did last';
COMMENT ON COLUMN @extschema@.inbox_settings.preloaded IS
    'the library is in shared_preload_libraries, so the background worker runs';
COMMENT ON COLUMN @extschema@.inbox_settings.current_table IS 'the table of the ring that takes new claims';
COMMENT ON COLUMN @extschema@.inbox_settings.current_since IS 'since when; NULL: since the beginning';
COMMENT ON COLUMN @extschema@.inbox_settings.rotations IS 'how often the ring has been rotated';
COMMENT ON COLUMN @extschema@.inbox_settings.next_rotation_at IS 'when the ring can be rotated next; NULL: now';
COMMENT ON COLUMN @extschema@.inbox_settings.last_error IS 'the newest error of the background worker';

-- A dump contains all tables, except the state of the background worker.
SELECT pg_extension_config_dump('@extschema@.inbox_setting', '');
SELECT pg_extension_config_dump('@extschema@.sequence_type', '');
SELECT pg_extension_config_dump('@extschema@.sequence_message_type', '');
SELECT pg_extension_config_dump('@extschema@.sequence_instance', '');
SELECT pg_extension_config_dump('@extschema@.sequence_instance_id_seq', '');
SELECT pg_extension_config_dump('@extschema@.sequential_inbox_idempotence', '');
SELECT pg_extension_config_dump('@extschema@.sequenced_message', '');
SELECT pg_extension_config_dump('@extschema@.sequenced_message_id_seq', '');
SELECT pg_extension_config_dump('@extschema@.inbox_claim_0', '');
SELECT pg_extension_config_dump('@extschema@.inbox_claim_1', '');
SELECT pg_extension_config_dump('@extschema@.inbox_claim_2', '');
SELECT pg_extension_config_dump('@extschema@.inbox_claim_ring', 'WHERE generation > 0');
SELECT pg_extension_config_dump('@extschema@.inbox_claim_run', '');
SELECT pg_extension_config_dump('@extschema@.inbox_claim_returned', '');
SELECT pg_extension_config_dump('@extschema@.inbox_claim_kept', '');
DO $$
BEGIN
    FOR i IN 0 .. 19 LOOP
        PERFORM pg_extension_config_dump('@extschema@.inbox_packed_' || i, '');
    END LOOP;
END $$;
