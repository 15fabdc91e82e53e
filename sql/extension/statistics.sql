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
SELECT @extschema@._inbox_comment_columns('inbox_stat', NULL,
    'kind', 'consumer, sequence, or others: all further names of all databases',
    'name', 'the consumer, or the message type',
    'claimed', 'claims that were won',
    'duplicate', 'claims of duplicates',
    'in_flight', 'messages for which inbox_try_claim() returned in_flight',
    'waited', 'messages that had to wait for another transaction',
    'wait_time', 'how long they waited, in milliseconds',
    'received_process', 'messages for which inbox_receive() returned process',
    'received_buffered', 'messages for which inbox_receive() returned buffered',
    'received_duplicate', 'messages for which inbox_receive() returned duplicate',
    'received_direct', 'messages for which inbox_receive() returned direct',
    'received_rejected', 'messages for which inbox_receive() returned rejected',
    'received_in_flight', 'messages for which inbox_receive() returned in_flight',
    'released', 'messages that inbox_next() handed out',
    'retried', 'those of them that had failed before',
    'failed', 'failures that were recorded',
    'stats_since', 'since when this row counts');
