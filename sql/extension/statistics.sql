-- Statistics: what the functions have returned since the server started, counted in shared memory.

CREATE OR REPLACE FUNCTION @extschema@.inbox_stat_counters(missing_ok boolean DEFAULT false) RETURNS TABLE (
    kind text,
    name text,
    claimed bigint,
    duplicate bigint,
    in_flight bigint,
    waited bigint,
    wait_time double precision,
    received_process bigint,
    received_buffered bigint,
    received_duplicate bigint,
    received_direct bigint,
    received_rejected bigint,
    received_in_flight bigint,
    released bigint,
    retried bigint,
    failed bigint,
    stats_since timestamptz
)
    LANGUAGE c STABLE PARALLEL SAFE ROWS 100
    AS 'MODULE_PATHNAME', 'inbox_stat_counters_wrapper';
COMMENT ON FUNCTION @extschema@.inbox_stat_counters(boolean) IS
    'returns the rows of inbox_stat; without shared_preload_libraries, raises an error, or returns no row with '
    'missing_ok';

CREATE OR REPLACE FUNCTION @extschema@.inbox_stat_reset(all_databases boolean DEFAULT false) RETURNS void
    LANGUAGE c VOLATILE PARALLEL UNSAFE
    AS 'MODULE_PATHNAME', 'inbox_stat_reset_wrapper';
COMMENT ON FUNCTION @extschema@.inbox_stat_reset(boolean) IS
    'sets the counters of this database, or of all databases, to zero';

CREATE OR REPLACE VIEW @extschema@.inbox_stat AS
    SELECT * FROM @extschema@.inbox_stat_counters();
COMMENT ON VIEW @extschema@.inbox_stat IS
    'What the functions have returned since the server started, by consumer and message type; needs '
    'shared_preload_libraries';
COMMENT ON COLUMN @extschema@.inbox_stat.kind IS
    'consumer, sequence, or others: all further names of all databases';
COMMENT ON COLUMN @extschema@.inbox_stat.name IS 'the consumer, or the message type';
COMMENT ON COLUMN @extschema@.inbox_stat.claimed IS 'claims that were won';
COMMENT ON COLUMN @extschema@.inbox_stat.duplicate IS 'claims of duplicates';
COMMENT ON COLUMN @extschema@.inbox_stat.in_flight IS 'messages for which inbox_try_claim() returned in_flight';
COMMENT ON COLUMN @extschema@.inbox_stat.waited IS 'messages that had to wait for another transaction';
COMMENT ON COLUMN @extschema@.inbox_stat.wait_time IS 'how long they waited, in milliseconds';
COMMENT ON COLUMN @extschema@.inbox_stat.received_process IS 'messages for which inbox_receive() returned process';
COMMENT ON COLUMN @extschema@.inbox_stat.received_buffered IS 'messages for which inbox_receive() returned buffered';
COMMENT ON COLUMN @extschema@.inbox_stat.received_duplicate IS 'messages for which inbox_receive() returned duplicate';
COMMENT ON COLUMN @extschema@.inbox_stat.received_direct IS 'messages for which inbox_receive() returned direct';
COMMENT ON COLUMN @extschema@.inbox_stat.received_rejected IS 'messages for which inbox_receive() returned rejected';
COMMENT ON COLUMN @extschema@.inbox_stat.received_in_flight IS 'messages for which inbox_receive() returned in_flight';
COMMENT ON COLUMN @extschema@.inbox_stat.released IS 'messages that inbox_next() handed out';
COMMENT ON COLUMN @extschema@.inbox_stat.retried IS 'those of them that had failed before';
COMMENT ON COLUMN @extschema@.inbox_stat.failed IS 'failures that were recorded';
COMMENT ON COLUMN @extschema@.inbox_stat.stats_since IS 'since when this row counts';
